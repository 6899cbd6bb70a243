"""A job's signals, and when it is over."""

import os
import signal

import pytest

from omcore.capture import pod_processes
from omcore.host.linux import ptrace
from omcore.protocol import frames, pieces
from omcore.shim.lifecycle import leftovers
from tests.shim.kit import PodEnded, echoes, exit_code, hold, is_traced, kill, reaches, stop


def test_a_signal_waits_for_the_end_of_a_dump(rig):
    job = rig.run()
    rig.job.phase = "dumping"
    rig.job.queue_signal(frames.SIGNAL.pack(1, signal.SIGTERM))
    assert echoes(job)
    rig.job.runs_again()
    rig.job.apply_signals()
    assert exit_code(job.pid) == -signal.SIGTERM


def test_a_signal_reaches_other_process_groups_only_if_it_says_so(rig):
    rig.run()
    other = rig.space.cat()
    rig.job.queue_signal(frames.SIGNAL.pack(1, signal.SIGSTOP))
    assert echoes(other)
    rig.job.queue_signal(frames.SIGNAL.pack(2, signal.SIGSTOP) + bytes([signal.SIGTERM]))
    assert exit_code(other.pid) == -signal.SIGTERM


def test_ctrl_c_at_a_deputy_interrupts_the_foreground_of_the_jobs_terminal(rig):
    shell, front = rig.run(tty=[0, 1, 2]), rig.space.cat()
    rig.job.relay.keyboard, rig.job.relay.pty.front = object(), front.pid
    rig.job.queue_signal(frames.SIGNAL.pack(1, signal.SIGINT))
    assert echoes(shell)
    assert exit_code(front.pid) == -signal.SIGINT


@pytest.mark.parametrize(
    ("fd", "offset", "follows"), [(pieces.NICE, 39, True), (pieces.NICE, 40, False), (5, 39, False)]
)
def test_a_job_takes_its_deputys_nice_value(rig, fd, offset, follows):
    root = rig.run().pid
    rig.job.follow_deputy(pieces.pack(fd, offset))
    assert os.getpriority(os.PRIO_PROCESS, root) == (19 if follows else os.nice(0))


def test_a_stopped_part_needs_its_deputy_only_for_sockets_or_memory(rig):
    root = rig.run().pid
    assert not rig.job.needs_no_deputy()
    stop(root)
    assert rig.job.needs_no_deputy()
    rig.job.forwarder.relays = True
    assert not rig.job.needs_no_deputy()


def test_a_traced_part_counts_as_stopped_only_by_a_signal(rig):
    root = hold(rig.run().pid)
    rig.job.tracer.traced.add(root)
    assert not rig.job.needs_no_deputy()
    rig.job.tracer.stopped[root] = signal.SIGSTOP
    assert rig.job.needs_no_deputy()


def test_leftovers_get_a_moment_and_are_then_killed_and_named(rig, clock):
    clock.give_to(leftovers)
    root, left = rig.run(), rig.space.cat()
    kill(root.pid)
    rig.pod.reaper.reap()
    assert rig.job.phase == "running"
    assert echoes(left)
    clock.sleep(5)
    rig.pod.reaper.reap()
    assert (rig.job.phase, rig.job.leftovers.killed) == ("ended", "cat")
    assert exit_code(left.pid) == -signal.SIGKILL


def test_an_adopted_programs_deputy_may_end_once_nothing_writes_to_it(space, relay, clock):
    clock.give_to(leftovers)
    space.cat()
    rest = leftovers.Leftovers()
    rest.of_adopted = True
    relay.close_job_ends()
    relay.drain()
    assert rest.final_status(3 << 8, pod_processes.tasks()) is None
    assert rest.root_end(relay) is None
    clock.sleep(5)
    assert rest.final_status(3 << 8, pod_processes.tasks()) is None
    assert rest.root_end(relay) == [3, [0, 0, 0]]


def test_a_late_ptrace_stop_is_not_taken_for_a_stop_of_the_job(rig):
    job = rig.run()
    ptrace.hold(job.pid)
    reaches(job.pid, "t")
    rig.pod.reaper.reap()
    assert (rig.job.stopped, is_traced(job.pid)) == (0, False)
    assert echoes(job)


def test_a_child_is_traced_whose_first_stop_comes_after_the_end_of_the_root(rig):
    root, child, tracer = rig.run().pid, rig.space.cat().pid, rig.job.tracer
    tracer.catches = True
    tracer.traced.add(root)
    kill(root)
    rig.pod.reaper.reap()
    ptrace.hold(child)
    reaches(child, "t")
    rig.pod.reaper.reap()
    assert (tracer.traced, is_traced(child)) == ({child}, True)


def test_the_end_of_a_traced_root_ends_the_job(rig):
    root = rig.run().pid
    rig.job.tracer.traced.add(root)
    kill(root)
    rig.pod.reaper.reap()
    assert (rig.job.phase, rig.job.status) == ("ended", -signal.SIGKILL)


def test_a_killed_frozen_copy_ends_only_its_pod(rig):
    kill(rig.run().pid)
    rig.job.phase = "frozen"
    with pytest.raises(PodEnded):
        rig.pod.reaper.reap()
    assert rig.job.status is None


def test_a_worker_ends_only_after_its_server_has_delivered(rig, monkeypatch):
    root, server, forwarder = rig.run(), rig.space.cat(), rig.job.forwarder
    monkeypatch.setattr(pod_processes, "OURS", {1, server.pid})
    monkeypatch.setattr(forwarder, "finish", lambda: None)
    forwarder.pid, forwarder.relays = server.pid, True
    root.stdin.close()
    reaches(root.pid, "Z")
    rig.pod.reaper.reap()
    assert rig.job.phase == "running"
    server.stdin.close()
    rig.reap_until(lambda: rig.job.phase == "ended")
    assert rig.job.status == 0
