"""A job is stopped exactly or not at all, and resumes as it was."""

import signal

import pytest

from omcore.capture.failures import Refused
from omcore.capture.kind import WholeJob
from omcore.capture.state import CarriedState
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.capture.transaction import Transaction
from omcore.host.linux import procfs, ptrace
from omcore.shim import lease
from omcore.shim.lifecycle import stopping
from omcore.shim.lifecycle.released_locks import ReleasedLocks
from tests.shim.kit import UNFILTERED, echoes, hold, raising, stop

pytestmark = UNFILTERED


def begun(rig):
    rig.pod.freezer.begin_dump(dump := Transaction(), WholeJob(), verify=False)
    return dump


@pytest.mark.parametrize("traced", [False, True])
def test_a_job_stands_still_for_the_work_and_runs_afterwards(rig, traced):
    job, states = rig.run(), []
    if traced:
        rig.job.tracer.catches = True
        rig.job.tracer.take_rest()
    rig.pod.freezer.while_stopped(lambda: states.append(procfs.state(job.pid)))
    assert states == ["T"]
    rig.reap_until(lambda: procfs.state(job.pid) == "S")
    assert echoes(job)


def test_a_rollback_before_the_stop_continues_nothing(rig):
    root = rig.run().pid
    stop(root)
    assert begun(rig).roll_back() == []
    assert procfs.state(root) == "T"


@pytest.mark.parametrize("was_stopped", [False, True])
def test_only_a_stopped_job_waits_for_its_lease_in_a_rollback(rig, monkeypatch, was_stopped):
    root, freezer, waited = rig.run().pid, rig.pod.freezer, []
    freezer.lease.guarded = True  # or it would start a thread that never ends
    lease.write_deadline(rig.lock, lease.EXPIRED)
    monkeypatch.setattr(freezer.lease, "wait", lambda: waited.append(procfs.state(root)))
    dump = begun(rig)
    if was_stopped:
        freezer.stop(dump, Waits())
    assert dump.roll_back() == []
    assert waited == ["t"] * was_stopped


def test_a_worker_is_not_dumped_if_its_stops_have_changed_meanwhile(rig, monkeypatch):
    rig.run()
    rig.job.forwarder.pid = -2
    monkeypatch.setattr(CarriedState, "correct_stops", lambda *_: False)
    with pytest.raises(Refused, match="has just stopped or continued"):
        rig.pod.freezer.stop(begun(rig), Waits())


@pytest.mark.parametrize(("worker", "error", "text"), [(0, ptrace.SeizeError, "not stop"), (-2, Refused, "an answer")])
def test_a_traced_job_that_cannot_be_held_is_not_stopped_by_a_signal_instead(rig, monkeypatch, worker, error, text):
    job = rig.run()
    rig.job.tracer.traced, rig.job.forwarder.pid = {job.pid}, worker
    monkeypatch.setattr(rig.job.tracer, "take", raising(ptrace.SeizeError("it does not stop")))
    with pytest.raises(error, match=text):
        rig.pod.freezer.while_stopped(lambda: None)
    assert echoes(job)


def test_a_job_that_has_ended_is_not_held(rig):
    rig.job.phase = "ended"
    with pytest.raises(Refused, match="has just ended"):
        stopping.HeldJob(rig.job, Waits()).take()


@pytest.mark.parametrize(
    ("question", "answer"), [("waiting", [bytes([signal.SIGSTOP])]), ("signal_of", bytes([signal.SIGSTOP]))]
)
def test_a_job_that_is_always_just_stopping_is_given_up(rig, clock, monkeypatch, question, answer):
    clock.give_to(stopping)
    monkeypatch.setattr(clock, "sleep", lambda _: setattr(clock, "now", clock.now + 3))
    monkeypatch.setattr(ptrace, question, lambda *_, **__: answer)
    rig.run()
    with pytest.raises(ptrace.SeizeError, match="stop and continue all the time"):
        stopping.HeldJob(rig.job, Waits()).take()


def test_a_process_is_not_held_while_only_some_of_its_threads_have_stopped(rig, clock, monkeypatch):
    clock.give_to(stopping)
    root = rig.run(rig.space.python("import _thread; _thread.start_new_thread(os.read, (0, 1))")).pid
    tracer, (second,) = rig.job.tracer, set(procfs.threads(root)) - {root}
    tracer.traced, tracer.threads, tracer.stopped = {root, second}, {root: root, second: root}, {second: signal.SIGSTOP}
    for thread in tracer.threads:
        hold(thread)
    monkeypatch.setattr(tracer, "take", lambda _: clock.sleep(10))
    with pytest.raises(ptrace.SeizeError, match="stop and continue all the time"):
        stopping.HeldJob(rig.job, Waits()).take()


def test_a_lease_cannot_be_released_like_a_lock(space, tmp_path):
    code = "import fcntl; fcntl.fcntl(os.open('file', os.O_CREAT), fcntl.F_SETLEASE, fcntl.F_RDLCK)"
    with pytest.raises(Refused, match="has just taken a lease"):
        ReleasedLocks([space.python(code, cwd=tmp_path).pid], at_home=[], stamped=[])
