"""How the tracer lets a thread continue after each kind of stop."""

import errno
import signal
from types import SimpleNamespace

import pytest

from omcore.host.linux import procfs, ptrace
from omcore.shim.processor import debuggers, instructions, loader
from omcore.shim.processor import tracer as module
from omcore.shim.processor.actions import Actions
from omcore.shim.processor.woken_calls import WokenCalls
from omcore.shim.trapped.caller import IS_POSTPONED
from tests.shim.kit import ON_X86, UNFILTERED, echoes, hold, is_traced
from tests.shim.trapped.kit import Trap

pytestmark = [ON_X86, UNFILTERED]
PAUSED, EXECUTED, TRAPPED, IN_CALL = 0x80057F, 0x4057F, 0x7057F, 0x857F  # wait statuses


@pytest.mark.parametrize("is_debugger", [False, True])
def test_all_of_a_job_is_traced_except_a_debugger(rig, monkeypatch, is_debugger):
    monkeypatch.setattr(debuggers, "why_untraceable", lambda _: "uses ptrace itself" * is_debugger)
    root = hold(rig.run().pid)
    rig.job.tracer.take_over(root, [root])
    assert is_traced(root) != is_debugger


def test_a_traced_job_is_held_until_it_is_released(rig):
    job, tracer = rig.run(), rig.job.tracer
    tracer.take_rest()
    tracer.take(rig.space.pids)
    assert tracer.threads == {job.pid: job.pid}
    tracer.release()
    rig.reap_until(lambda: procfs.state(job.pid) == "S")
    assert echoes(job)


def test_a_thread_that_does_not_stop_is_given_up(space, clock):
    clock.give_to(module)
    tracer = module.Tracer(lambda: clock.sleep(1))
    tracer.traced.add(space.cat().pid)
    with pytest.raises(ptrace.SeizeError, match="does not stop"):
        tracer.take(space.pids)


def test_tracing_is_not_paused_while_cpuid_would_still_fault(space):
    pid, tracer = space.cat().pid, module.Tracer(lambda: None)
    tracer.threads[pid], tracer._answers = pid, instructions.CpuidAnswers(1)
    with pytest.raises(ptrace.SeizeError):
        tracer.pause([pid])


class Thread:
    """A held thread whose stops the test makes up.  What the tracer would do to it is noted instead."""

    def __init__(self, space, patch):
        self.pid, self.tracer, self._done = hold(space.cat().pid), module.Tracer(lambda: None), []
        self.tracer.traced.add(self.pid)
        patch.setattr(ptrace, "message", lambda pid: pid)
        words = {"go_on": "runs", "let_on": "runs", "to_next_call": "steps", "let_go": "free", "try_interrupt": "again"}
        for name, word in words.items():
            patch.setattr(ptrace, name, lambda *_, word=word: self._done.append(word))

    def after(self, status):
        assert self.tracer.hears(self.pid, status)
        return self.done()

    def done(self):
        done, self._done = " ".join(self._done), []
        return done


def trap(**answers):
    """The trapped calls of a job or a worker, with these answers and otherwise no wishes."""
    names = "leaves", "wants_stop", "stays_stopped", "restart", "enters"
    methods = {name: lambda *_, name=name: answers.get(name, False) for name in names}
    debugged = SimpleNamespace(gives_up=lambda _: answers.get("gives_up", False))
    return SimpleNamespace(**methods, is_set=True, debugged=debugged)


@pytest.fixture
def thread(space, monkeypatch):
    return Thread(space, monkeypatch)


def test_a_call_that_the_recorder_holds_back_does_not_run(thread):
    thread.tracer.job_calls.recorder = SimpleNamespace(intercepts=lambda _: IS_POSTPONED)
    assert thread.after(TRAPPED) == ""


def test_an_end_and_a_stop_of_an_untraced_child_are_left_to_the_reaper(thread):
    assert not thread.tracer.hears(thread.pid, 0)
    assert not thread.tracer.hears(thread.pid, signal.SIGSTOP << 8 | 0x7F)
    assert (thread.tracer.traced, thread.done()) == (set(), "")


@pytest.mark.parametrize(("is_debugger", "outcome"), [(False, "runs"), (True, "free")])
def test_a_thread_that_executes_a_debugger_is_let_go(thread, monkeypatch, is_debugger, outcome):
    monkeypatch.setattr(debuggers, "why_untraceable", lambda _: "uses ptrace itself" * is_debugger)
    assert thread.after(EXECUTED) == outcome


def test_a_loader_that_is_spared_cpuid_is_followed_call_by_call(thread, monkeypatch):
    monkeypatch.setattr(instructions.CpuidAnswers, "spare_loader", lambda *_: True)
    thread.tracer._answers = instructions.CpuidAnswers(1)
    assert thread.after(EXECUTED) == "steps"


@pytest.mark.parametrize(("recorded", "outcome"), [(True, "runs"), (False, "steps")])
def test_the_end_of_a_recorded_call_is_not_taken_for_one_of_the_loader(thread, monkeypatch, recorded, outcome):
    monkeypatch.setattr(loader, "has_asked_processor", lambda _: False)
    thread.tracer.catches, thread.tracer.job_calls = True, trap(leaves=recorded)
    assert thread.after(IN_CALL) == outcome


@pytest.mark.parametrize("owner", ["trapped", "job_calls"])
@pytest.mark.parametrize(("gives_up", "outcome"), [(False, "runs"), (True, "free")])
def test_a_thread_is_left_to_a_debugger_at_its_next_stop(thread, owner, gives_up, outcome):
    setattr(thread.tracer, owner, trap(gives_up=gives_up))
    assert thread.after(PAUSED) == outcome
    assert (thread.pid in thread.tracer.traced) != gives_up


@pytest.mark.parametrize(("catches", "outcome"), [(False, "runs"), (True, "again runs")])
def test_a_new_thread_stops_once_more_if_calls_were_made_in_it(thread, monkeypatch, catches, outcome):
    monkeypatch.setattr(Actions, "note", lambda *_: True)
    thread.tracer.traced, thread.tracer.catches = set(), catches
    assert thread.after(PAUSED) == outcome


def test_a_postponed_call_is_tried_again_and_then_the_timer_ends(thread, clock):
    clock.give_to(module)
    thread.tracer.trapped = trap(enters=IS_POSTPONED)
    assert thread.after(TRAPPED) == ""
    for outcome in ("", "runs"):
        clock.sleep(thread.tracer.tick() / 1000)
        assert thread.done() == outcome
    assert thread.tracer.tick() is None


@pytest.mark.parametrize(
    ("name", "result", "number", "is_resumed"),
    [
        ("epoll_wait", -errno.EINTR, signal.SIGWINCH, True),
        ("epoll_wait", -errno.EINTR, signal.SIGUSR1, False),
        ("epoll_wait", 1, signal.SIGWINCH, False),
        (2**64 - 1, -errno.EINTR, 0, False),
    ],
)
def test_a_call_is_resumed_only_if_tracing_alone_has_interrupted_it(space, name, result, number, is_resumed):
    thread = Trap(space)
    thread.at(name, 3, 0, 1, -1)
    thread.set(result=result)
    assert WokenCalls().mend(thread.pid, number) == is_resumed


@pytest.mark.parametrize(("handler", "is_blocked"), [("0", True), ("print", False)])
def test_a_signal_is_blocked_again_only_if_its_fault_has_unblocked_it(space, handler, is_blocked):
    code = f"import _signal as s; s.signal(s.SIGILL, {handler}); s.pthread_sigmask(s.SIG_BLOCK, [s.SIGBUS, s.SIGFPE])"
    pid = hold(space.python(code).pid)
    Actions().repair(pid, signal.SIGILL)
    assert ptrace.mask(pid) >> signal.SIGILL - 1 & 1 == is_blocked
