"""A restored copy is checked before it may run.  A stopped `cat` stands for what CRIU has restored."""

import os
from types import SimpleNamespace

import pytest

from omcore.capture import pod_processes
from omcore.capture.file_locks.handover import Handover
from omcore.capture.state import CarriedState
from omcore.host.linux import ptrace
from omcore.host.processor.kind import ProcessorKind
from omcore.host.processor.past_processors import History
from omcore.migrations import relay
from omcore.shim.lifecycle import restore
from omcore.shim.protocol import RestoreCall
from tests.shim.kit import echoes, is_traced, raising, stop


class Copy:
    def __init__(self, rig, images):
        self.rig, self.pid = rig, rig.run().pid
        stop(self.pid)
        rig.job.phase = "restoring"
        papers = pod_processes.credentials(pod_processes.tasks())
        self.saved = {"processor": "", "root": self.pid, "pids": [self.pid], "stopped": 0, "papers": papers}
        self.saved = relay.upgrade(self.saved)
        self.differences, self.original = "", "its fingerprint"
        self._images = images

    def finish(self, status=0, **fields):
        """Let CRIU end with this status, and return the answer to the call."""
        pod, call = self.rig.pod, RestoreCall(op="restore", argv=[], timeout=20, images="", **fields)
        criu = self.rig.space.start("sh", "-c", f"exit {status}").pid
        pod.restorer._call, pod.restorer._locks = call, Handover(self.saved, pod.restorer._hardening.apart)
        work = pod.criu.begin(call, criu, os.open(".", os.O_RDONLY, dir_fd=self._images))
        work.saved, work.original = self.saved, self.original
        work.undo.on_rollback("its streams", pod.job.forget)
        return self.rig.criu_ends()


@pytest.fixture
def copy(rig, image_dir, monkeypatch):
    copy = Copy(rig, image_dir)
    comparison = SimpleNamespace(
        note_relayed=list, result=lambda _: copy.differences, mappings={}, momentary=False, has_all_memory=False
    )
    monkeypatch.setattr(restore, "Comparison", lambda *_, **__: comparison)
    monkeypatch.setattr(restore.rehearsal, "remove", lambda _: None)
    for step in ("load", "give"):
        monkeypatch.setattr(CarriedState, step, lambda *_: None)
    return copy


def test_a_sound_copy_waits_to_be_resumed(rig, copy):
    assert copy.finish()["ok"]
    assert rig.job.phase == "restored"


def test_a_copy_that_cannot_be_compared_because_of_its_age_says_so(copy, monkeypatch):
    monkeypatch.setattr(restore.fingerprint, "read", lambda _: None)
    copy.original, copy.saved["has_fingerprint"] = None, False
    assert copy.finish()["told"] == [restore.NOT_COMPARED]


def test_a_trial_leaves_the_pod_empty(rig, copy):
    assert copy.finish(rehearsal=True)["ok"]
    assert rig.job.phase == "empty"


def other_owner(copy):
    copy.saved["papers"][f"{copy.pid}/{copy.pid}"][0] = "7 7 7 7"


def daemon(copy):
    copy.rig.space.cat()
    copy.saved["papers"] = pod_processes.credentials(pod_processes.tasks())


def traced_worker(copy):
    copy.rig.job.forwarder.pid, copy.rig.job.tracer.catches = -2, True


def traced_original(copy):
    (history := History(ProcessorKind(1, {}))).arrive(ProcessorKind(0, {}))
    copy.saved["processor"] = str(history)


def failed_cleanup(copy):
    copy.rig.pod.restorer._until_restored.on_rollback("its network", raising(OSError("down")))


@pytest.mark.parametrize(
    ("change", "fields", "reason"),
    [
        (id, {"status": 1}, "criu could not restore the job"),
        (other_owner, {}, "tampered with: Uid of its task"),
        (
            lambda copy: copy.saved.update(connections=[[copy.pid, 0, 1]]),
            {},
            "1 of its TCP connections did not survive",
        ),
        (daemon, {}, "its daemon cat came back outside of the job's tree"),
        (failed_cleanup, {}, "its network may not be as before"),
        (id, {"verify": True}, "its memory cannot be verified"),
        (traced_worker, {}, "such a worker cannot be traced"),
        (traced_original, {}, "cannot tell which processor it has"),
        (lambda copy: setattr(copy, "differences", "its umask differs"), {}, "its umask differs"),
    ],
)
def test_a_copy_that_cannot_be_the_job_is_refused(rig, copy, change, fields, reason):
    change(copy)
    reply = copy.finish(**fields)
    assert not reply["ok"]
    assert reason in reply["text"]
    assert rig.job.phase == "empty"


def test_an_ordinary_users_copy_must_not_have_anothers_rights(rig, copy, monkeypatch):
    rig.hardening.userns = True
    monkeypatch.setattr(os, "getuid", lambda: os.geteuid() + 1)
    assert "tampered with: it gives rights to cat" in copy.finish()["text"]


def test_the_last_copy_is_kept_although_it_differs(copy):
    copy.differences = "its umask differs"
    (told,) = copy.finish(last_copy=True)["told"]
    assert told.endswith("check its results: its umask differs")


def test_a_process_that_criu_has_made_is_released(rig):
    born, work = rig.space.cat(), SimpleNamespace(pid=-2, born=set(), saved={"root": -3})
    ptrace.hold(born.pid)
    rig.pod.restorer.handle_stop(work, born.pid, ptrace.stop_of(born.pid))
    assert not is_traced(born.pid)
    assert echoes(born)
