"""Exit statuses that /proc hides, and the settings and labels of threads."""

import os

import pytest

from omcore.capture.kind import ProcessTree
from omcore.capture.kinds.process import exit_statuses, labels, settings
from omcore.host.linux import procfs
from tests.support.capturekit import encoded


@pytest.mark.parametrize(
    ("status", "said"),
    [(127 << 8, ""), (9, ""), (128 << 8, "exit status 128"), (64, "signal 64"), (0x80 | 11, "a core dump (signal 11)")],
)
def test_a_status_that_criu_would_change_is_named(status, said):
    assert exit_statuses.inexact(status) == said


@pytest.fixture
def corrected(children, images, monkeypatch):
    """Returns the image of a zombie whose status only its parent knows."""
    monkeypatch.setattr(exit_statuses, "is_hidden", lambda pid: True)

    def correct(status):
        parent = children.python(f"pid = os.fork() or os._exit({status}); os.waitid(0, 0, os.WEXITED | os.WNOWAIT)")
        pid = parent.ask("pid")
        images.put(f"core-{pid}.img", {3: {1: 2, 2: 0}})
        tasks = procfs.stats([parent.stop().pid, pid])
        exit_statuses.correct(ProcessTree(parent.pid, rootless=True, tasks=tasks, images=images.fd))
        return images.get(f"core-{pid}.img")

    return correct


def test_a_hidden_status_is_asked_of_the_parent(corrected):
    assert corrected(7) == encoded({3: {1: 2, 2: 7 << 8}})


def test_a_hidden_status_that_cannot_be_kept_is_refused(corrected):
    with pytest.raises(ValueError, match="exit status 200"):
        corrected(200)


def test_the_pods_label_goes_and_a_programs_own_stays(images):
    images.put("core-2.img", {1: 1, 5: {10: {1: 1000, 15: "pod"}}})
    images.put("core-3.img", own := {1: 1, 5: {10: {1: 1000, 15: "own"}}})
    labels.drop(images.fd, b"pod")
    assert images.get("core-2.img") + images.get("core-3.img") == encoded({1: 1, 5: {10: {1: 1000}}}, own)


def test_the_priority_of_a_main_thread_is_held_back(images):
    images.put("core-2.img", {1: 1, 3: {3: 9}, 5: {1: 7, 3: 19, 4: 0, 5: 0}})
    task = procfs.parse_stat(b"2 (job) S" + b" 2" * 50)
    settings.hold_back_priorities(images.fd, {2: {settings.SCHEDULER: "0 0 19"}}, [task])
    assert images.get("core-2.img") == encoded({1: 1, 3: {3: 9}, 5: {1: 7}})


@pytest.mark.parametrize("saved", [[], {"2": []}, {"2": {settings.CPUS: 1}}])
def test_damaged_settings_are_refused(saved):
    with pytest.raises(ValueError, match="damaged"):
        settings.ENTRY.read({"settings": saved})


def test_a_thread_gets_those_of_its_processors_that_exist_and_the_wish_is_remembered(children):
    pid, first = children.holding().pid, min(os.sched_getaffinity(0))
    wanted = {settings.CPUS: f"{first},9999"}
    assert settings.give(pid, wanted) == wanted
    assert os.sched_getaffinity(pid) == {first}
