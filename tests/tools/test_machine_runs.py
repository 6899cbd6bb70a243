"""Which scenes `make test-machines` plays after an interruption."""

import pytest

from tools.machines import __main__ as runs
from tools.machines import qemu

ALL = [scene.__name__ for scene in runs.SITES["nfs"]]


@pytest.fixture
def steps(tmp_path, monkeypatch):
    """What happens after a run of version "one" in which `names` failed and `sssd` was cut off."""
    done, cut = [], ["sssd"]

    def passes(scene, *machines):
        if scene.__name__ in cut:
            raise KeyboardInterrupt
        done.append(scene.__name__)
        return not cut or scene.__name__ != "names"

    (tmp_path / "nfs").mkdir()
    monkeypatch.setattr(qemu, "RUNNING", tmp_path)
    monkeypatch.setattr(qemu, "up", lambda site, count: done.append("up") or [1, 2])
    monkeypatch.setattr(qemu, "down", lambda site: done.append("down"))
    monkeypatch.setattr(runs, "passes", passes)
    with pytest.raises(KeyboardInterrupt):
        runs.play("nfs", set(), False, "one")
    done.clear()
    cut.clear()
    return done


def test_a_run_continues_on_new_machines_and_keeps_its_failures(steps):
    assert runs.play("nfs", set(), False, "one") == [name != "names" for name in ALL]
    assert steps == ["down", "up", "nfs", "readme", *ALL[ALL.index("sssd") :], "down"]


def test_results_of_other_code_do_not_count(steps):
    assert all(runs.play("nfs", set(), False, "two"))
    assert steps == ["down", "up", *ALL, "down"]


def test_a_named_scene_uses_the_machines_that_run(steps):
    assert runs.play("nfs", {"names"}, True, "one") == [True]
    assert steps == ["up", "names"]
