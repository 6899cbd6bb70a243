"""What outlives the app, and what a damaged file costs: nothing."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from omview.saved_layouts import SavedLayouts, View
from omview.screens.cluster_picture import ClusterPicture


def test_layouts_and_views_are_found_again(tmp_path: Path) -> None:
    first = SavedLayouts(tmp_path / "state" / "face.json")
    first.note(View("processes", {"order": "mem", "tree": True}))
    first.views["mine"] = View("processes", {"filter": "user=ana"})
    first.save()
    assert (tmp_path / "state" / "face.json").stat().st_mode & 0o777 == 0o600
    again = SavedLayouts.read(tmp_path / "state" / "face.json")
    assert again.take("processes") == {"order": "mem", "tree": True}
    assert again.take("processes") is None  # once: after that the screen knows better
    assert again.views == first.views
    again.lay_out(again.views["mine"])
    assert again.take("processes") == {"filter": "user=ana"}


@pytest.mark.parametrize(
    "text", ["", "{", "[]", "7", '{"states": 7, "views": {"a": 3}}', '{"states": {"x": 1, "y": {"z": {}}}}']
)
def test_a_damaged_file_costs_nothing(tmp_path: Path, text: str) -> None:
    (tmp_path / "face.json").write_text(text)
    found = SavedLayouts.read(tmp_path / "face.json")
    assert not any(found.states.values())
    assert found.views == {}


def test_a_place_that_cannot_be_written_costs_nothing(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    SavedLayouts(tmp_path / "file" / "face.json").save()
    SavedLayouts().save()
    assert json.dumps([each.name for each in tmp_path.iterdir()]) == '["file"]'


def test_values_of_the_wrong_type_give_the_default_layout() -> None:
    picture = ClusterPicture()
    picture.restore({name: ["x"] for name in picture.state()})
    assert picture.state() == ClusterPicture().state()
