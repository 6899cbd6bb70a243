"""Stopping a job, and removing the traces of that."""

import os
import signal
import time

import pytest

from omcore.capture import pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.tracing import stops
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.host.linux.thread_hold import ThreadHold
from tests.support.capturekit import encoded, siginfo
from tests.support.waiting import wait_for


def test_a_pending_sigcont_goes_from_both_queues_of_an_image(images):
    def core(*numbers):
        queue = [(1, {1: siginfo(number)}) for number in numbers]
        return {1: 1, 3: {1: 1, 10: queue}, 5: {9: queue}}

    images.put("core-2.img", core(signal.SIGCONT, signal.SIGTERM))
    stops.drop_continue(images.fd)
    assert images.get("core-2.img") == encoded(core(signal.SIGTERM))


def test_a_process_that_runs_or_has_ended_is_not_taken_for_stopped(children):
    child = children.holding()
    assert not stops.wait_until_stopped(child.pid, until=time.monotonic())
    assert stops.wait_until_stopped(child.stop().pid)
    assert not stops.wait_until_stopped(child.kill().pid)


def test_a_traced_thread_that_does_not_stop_is_an_error(children):
    ptrace.ptrace(ptrace.SEIZE, pid := children.holding().pid)
    with pytest.raises(ptrace.SeizeError, match="does not stop"):
        stops.arrive(pid, until=time.monotonic())


def test_the_stop_signal_goes_to_another_thread_than_the_main_one(children, monkeypatch):
    pid = children.python("import _thread; _thread.start_new_thread(signal.pause, ())").pid
    receivers, send = [], syscalls.signal_thread
    monkeypatch.setattr(syscalls, "signal_thread", lambda *words: (receivers.append(words[1]), send(*words)))
    stops.stop_and_wait([pid])
    assert (procfs.state(pid), receivers) == ("T", [thread for thread in procfs.threads(pid) if thread != pid])


@pytest.mark.parametrize("by_pod", [True, False])
def test_a_process_that_the_pod_holds_for_a_moment_is_stopped_and_a_debuggers_is_not(children, monkeypatch, by_pod):
    pid = children.holding().pid
    monkeypatch.setattr(pod_processes, "pids", lambda: [pid])
    monkeypatch.setattr(pod_processes, "OURS", {1, os.getpid()} if by_pod else {1})
    monkeypatch.setattr(stops, "wait_until_stopped", lambda *_: True)
    with ThreadHold() as hold:
        hold.take_stopped([pid])
        assert stops.stop_job() == ({pid} if by_pod else set())


def test_no_call_is_restarted_on_a_processor_that_does_so_itself(children, monkeypatch):
    with AgentSession(pid := children.holding().stop().pid), monkeypatch.context() as patch:
        machine = ptrace.MACHINES[os.uname().machine]
        before = ptrace.registers(pid, machine)
        patch.setattr(os, "uname", lambda: os.uname_result(["Linux", "", "", "", "aarch64"]))
        stops.wait_on(pid, Waits())
        assert ptrace.registers(pid, machine) == before


@pytest.mark.parametrize("before_the_freeze", [True, False])
def test_a_sigchld_is_dropped_unless_it_was_pending_before_the_freeze(children, before_the_freeze):
    child = children.python("signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])").stop()
    early = stops.ChildNews(child.tasks)
    os.kill(child.pid, signal.SIGCHLD)
    wait_for(lambda: pod_processes.pending(child.pid, signal.SIGCHLD))
    news = stops.ChildNews(child.tasks) if before_the_freeze else early
    with ThreadHold() as hold:
        hold.take_stopped([child.pid])
        stops.drop_child_signal(child.pid, news)
        assert pod_processes.pending(child.pid, signal.SIGCHLD) == before_the_freeze


def test_only_one_of_two_queued_signals_is_dropped(children):
    pid, number = children.holding().stop().pid, signal.SIGRTMIN + 5
    with ThreadHold() as hold:
        hold.take_stopped([pid])
        for _ in range(2):
            os.kill(pid, number)
        stops.drop_signal(pid, number)
        assert [info[0] for info in ptrace.waiting(pid)] == [number]
