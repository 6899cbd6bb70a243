"""`omview record` and `omview sim replay`: a file in between, and sentences where it is none."""

from __future__ import annotations

import json
from pathlib import Path

from omcore.protocol.codec import from_json, to_json
from omcore.simulator.recording import RecordedJob, RecordedNode, Recording
from omcore.types import replace
from tests.omview.cli.fake import FakeClient, Omview


def test_what_is_recorded_can_be_replayed(client: FakeClient, omview: Omview, tmp_path: Path) -> None:
    client.view = replace(client.view, jobs=tuple(replace(job, cpu_s=5.0) for job in client.view.jobs))
    file = tmp_path / "day"
    said = omview("record", str(file), "--for", "60")
    assert said.code == 0
    assert said.out.startswith(f"{file}: 0 jobs on 2 nodes in ")
    assert [node.name for node in from_json(file.read_bytes(), Recording).nodes] == ["ash", "birch"]
    said = omview("sim", "replay", str(file))
    assert (said.code, "No job computed anything" in said.err) == (1, True)

    node = RecordedNode(1, "ash", 1.0, 1.0, 0)
    jobs = tuple(RecordedJob(f"j{n}", 1, 0.0, 30.0, 0) for n in range(4))
    file.write_bytes(to_json(Recording(9.0, (node, replace(node, number=2, name="birch")), jobs, 3)))
    found = json.loads(omview("sim", "replay", str(file), "--json").out)
    for coding in ("utf-8-sig", "utf-16"):
        (tmp_path / coding).write_text(file.read_text(), coding)
        assert json.loads(omview("sim", "replay", str(tmp_path / coding), "--json").out) == found
    fields = "nodes jobs length_s moves_seen policy makespan optimal static migrations moves_back"
    assert " ".join(found) == f"{fields} mean_slowdown mean_slowdown_optimal mean_slowdown_static"
    assert found["moves_seen"] == 3
    assert found["migrations"] in (2, 3)  # the third when one node falls idle before the other
    said = omview("sim", "replay", str(file), "--policy", "static")
    assert said.out.startswith("4 jobs on 2 nodes in 9 s, 3 moves were seen, seed 1\n")
    assert "optimal: free moves" in said.out


def test_a_file_that_is_none_is_refused(client: FakeClient, omview: Omview, tmp_path: Path) -> None:
    file = tmp_path / "day"
    assert "cannot be read: No such file" in omview("sim", "replay", str(file)).err
    file.write_text("[]")
    assert "is not a recording" in omview("sim", "replay", str(file)).err
    assert "cannot be written" in omview("record", str(tmp_path / "no" / "day"), "--for", "1").err
