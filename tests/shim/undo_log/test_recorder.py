"""From a trapped call to the records in the log."""

import os

import pytest

from omcore.capture.temp_files import home_search
from omcore.host.linux import ptrace
from omcore.shim.job_calls import JobCalls
from omcore.shim.trapped.caller import IS_POSTPONED, RUNS, RUNS_TO_ITS_END
from omcore.shim.undo_log import records
from omcore.shim.undo_log.recorder import Recorder
from tests.shim.kit import ON_X86, hold
from tests.shim.trapped.kit import Trap

pytestmark = ON_X86


class Job:
    """`tmp` beside its directory is the node's /tmp, and `own` the pod's private one."""

    def __init__(self, trap, work):
        self.trap, self._log = trap, f"{work}/.omview-undo/log"
        self.recorder = Recorder([str(work.parent / "own")], [], {})
        self.recorder.install([])

    def begin(self):
        self.recorder.begin(self._log, (0, 1, 0), "", 0)

    def makes(self, *call, result=0):
        verdict = self.recorder.enters(self.trap.at(*call).thread)
        self.trap.set(result=result)
        assert self.recorder.leaves(self.trap.pid) == (verdict == RUNS_TO_ITS_END)
        return verdict

    def recorded(self):
        return records.read(self._log, (0, 1, 0))[1:]


@pytest.fixture
def job(space, work, tmp_path, monkeypatch):
    places = (str(tmp_path / "tmp"), str(tmp_path / "own"))
    monkeypatch.setattr(home_search, "_ALL_PLACES", places)
    for place in places:
        os.mkdir(place)
    job = Job(Trap(space, cwd=work), work)
    yield job
    if job.recorder.journal:
        job.recorder.journal.close()


@pytest.mark.parametrize(
    ("call", "result", "kinds"),
    [
        (("mkdir", "new"), 0, [records.MADE]),
        (("mkdir", "new"), -13, [records.MADE, records.FAILED]),
        (("open", "old", os.O_WRONLY), 3, [records.WRITTEN]),
    ],
)
def test_a_change_is_recorded_before_it_is_made(job, call, result, kinds):
    job.begin()
    assert job.makes(*call, result=result) == RUNS_TO_ITS_END
    assert [record.kind for record in job.recorded()] == kinds


def test_a_call_is_held_back_while_the_job_must_wait(job):
    recorder = Recorder([], [], {}, must_wait=lambda: True)
    assert recorder.intercepts(job.trap.at("open", "old", os.O_WRONLY).thread) == IS_POSTPONED


@pytest.mark.parametrize(
    "call", [("open", "/dev/null", os.O_WRONLY), ("mkdir", "../own/new"), ("mkdir", ".omview-undo/x"), ("ftruncate", 0)]
)
def test_what_a_restart_need_not_undo_is_not_recorded(job, call):
    job.begin()
    assert job.makes(*call) == RUNS
    assert job.recorded() == []
    assert job.recorder.unprotected == ""


@pytest.mark.parametrize(("name", "called"), [("io_uring_setup", "io_uring_setup"), (999, "system call 999")])
def test_a_call_that_escapes_the_trap_leaves_one_gap(job, name, called):
    job.begin()
    assert [job.makes(name), job.makes(name)] == [RUNS, RUNS]
    assert [(one.kind, one.other) for one in job.recorded()] == [(records.GAP, f"it has called {called}")]


def test_temporary_files_are_listed_even_before_the_first_checkpoint(job, tmp_path):
    for path in ("new", "../tmp/a", "../tmp/a/below", "../own/b"):
        job.makes("mkdir", path)
    assert list(job.recorder.temporary) == [f"{tmp_path}/tmp/a", f"{tmp_path}/own/b"]


def test_a_debugger_waits_until_the_shim_has_let_go(space, job):
    traced = hold(space.cat().pid)
    calls = JobCalls()
    calls.recorder = job.recorder
    with calls.ready:
        assert calls.enters(job.trap.at("ptrace", ptrace.CONT, traced).thread, holding=False) == RUNS
        assert not calls.debugged.gives_up(traced)
        assert calls.enters(job.trap.at("ptrace", ptrace.SEIZE, traced).thread, holding=False) == IS_POSTPONED
        assert calls.wants_stop(traced)
