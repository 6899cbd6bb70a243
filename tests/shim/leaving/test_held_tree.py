"""A tree is saved and held, or runs on untouched.  A shell stands in for CRIU, and runs its action script."""

import os

import pytest

from omcore.capture.failures import Refused
from omcore.capture.state import CarriedState
from omcore.host.linux import procfs, ptrace
from omcore.protocol import frames
from omcore.shim.leaving import verdict
from omcore.shim.leaving.held_tree import HeldTree
from omcore.shim.leaving.scripted_criu import ScriptedCriu
from tests.shim.kit import UNFILTERED, echoes

pytestmark = UNFILTERED
STEP = 'eval script=\\${$#}; CRTOOLS_SCRIPT_ACTION=pre-dump sh "$script" || exit 1;'


@pytest.fixture
def dump(space, image_dir, tmp_path, monkeypatch):
    monkeypatch.setattr(CarriedState, "collect_again", lambda *_: None)  # there are no images to compare with

    def run(tree, script, may_stop=True):
        criu = ScriptedCriu(["/bin/sh", "-c", script], timeout_s=20)
        criu._script = str(tmp_path / "action")
        return tree.dump(criu, image_dir, parent=1, patience=1, may_stop=lambda: may_stop)

    return run


def test_a_saved_tree_is_held_until_the_rollback(space, dump):
    root = space.cat()
    tree = HeldTree(root.pid, rootless=False)
    assert dump(tree, STEP * 2) is not None
    assert procfs.state(root.pid) == "t"
    assert tree.undo.roll_back() == []
    assert echoes(root)


def test_a_tree_that_may_not_stop_now_is_not_touched(space, dump):
    root = space.cat()
    assert dump(HeldTree(root.pid, rootless=False), STEP * 2, may_stop=False) is None
    assert echoes(root)


@pytest.mark.parametrize("steps", [0, 1])
def test_a_failure_of_criu_is_a_refusal(space, dump, steps):
    root = space.cat()
    with pytest.raises(Refused, match="criu could not save it"):
        dump(HeldTree(root.pid, rootless=False), STEP * steps + "exit 1")
    assert echoes(root)


def test_a_tree_that_was_not_saved_is_not_replaced(space):
    with pytest.raises(Refused, match="has not been saved"):
        HeldTree(space.cat().pid, rootless=False).disarm()


def test_an_unknown_architecture_is_refused(space, monkeypatch):
    tree = HeldTree(space.cat().pid, rootless=False)
    monkeypatch.setattr(ptrace, "MACHINES", {})
    with pytest.raises(Refused, match="architecture is not supported"):
        tree.replace(b"/no/deputy", [], [])


@pytest.mark.parametrize(
    ("word", "resumes"), [(frames.VERDICT_RESUME, True), (frames.VERDICT_REPLACE, False), (b"", False)]
)
def test_an_original_resumes_only_on_an_explicit_verdict(image_dir, tmp_path, stack, word, resumes):
    stack.callback(os.close, pipe := verdict.open_pipe(image_dir))
    (path := tmp_path / "images" / frames.VERDICT_PIPE).write_bytes(word)
    path.unlink()
    assert verdict.may_resume(pipe) == resumes
