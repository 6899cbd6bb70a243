"""Hides from a job that it was stopped for a move.

A dump and a restore both end with SIGSTOP to each process, which leaves two traces.  The kernel tells each parent that
a child was stopped, and some parents then stop themselves (script) or end.  And a call that CRIU interrupted, such as
poll(), would return EINTR without a signal, which some programs take for an error.  Both traces are removed while the
job is still stopped.  `waking.py` hides the SIGCONT that follows.
"""

from __future__ import annotations

import os
import struct
import sys
import time
from collections.abc import Iterable, Sequence

from omcore.capture import image_entries, pod_processes
from omcore.capture.criu_fields import Core, PendingSignal
from omcore.capture.pod_processes import SIGCHLD, SIGCONT, SIGSTOP
from omcore.capture.tracing import interrupted_calls, short_calls
from omcore.capture.tracing.detours import ARGUMENTS, CALL_BYTES
from omcore.host.linux import procfs, ptrace, syscalls

_STOPPED = 5  # CLD_STOPPED
_STANDS_S = 5.0
_EINTR = 2**64 - 4
_CONT = struct.pack("<i", SIGCONT)  # how its description begins
_CODE_AND_PID = struct.Struct("8xi4xi")


class ChildNews:
    """The SIGCHLD state of the parents in a process tree, from before we stopped it."""

    def __init__(self, found: Sequence[procfs.Stat] = ()) -> None:
        self.heard = [task.pid for task in found if task.ended and not pod_processes.pending(task.ppid, SIGCHLD)]
        """Ended children whose parent has had its SIGCHLD."""
        self.unread = [task.pid for task in found if pod_processes.held_back(task.pid, (SIGCHLD,))]
        """Processes with a blocked, pending SIGCHLD, into which that of our stop is merged."""


def drop_continue(images: int) -> None:
    """Remove a blocked, pending SIGCONT from an image, because CRIU cannot restore it.

    `waking.go_on` leaves another one pending in its place.
    """
    for thread in image_entries.cores_with(images, _CONT):
        drop_saved(images, thread, SIGCONT)


def drop_saved(images: int, thread: int, number: int) -> None:
    """Remove the pending signals of one number from a thread's image, and from a main thread's those of the process."""
    with image_entries.editing(images, Core, thread) as (core,):
        for queue in (core.process.pending, core.thread.pending):
            queue.signals = [signal for signal in queue.signals if signal.number != number]


def saved_signals(images: int, pid: int) -> list[int]:
    """Return the signals pending in the image of a process or its main thread; raises OSError or ValueError."""
    return [signal.number for signal in _saved(images, pid)]


def saved_infos(images: int, thread: int) -> list[bytes]:
    """Return the siginfo of each signal that a thread's image has as pending."""
    return [signal.info for signal in _saved(images, thread)]


def _saved(images: int, thread: int) -> tuple[PendingSignal, ...]:
    core = image_entries.read_one(images, Core, thread)
    return core.process.pending.signals + core.thread.pending.signals


def stop_job() -> set[int]:
    """Stop all of the job before CRIU does, parents before their children: so none sees that a child was stopped.

    CRIU leaves a stopped job stopped even if the dump fails, so the traces can be removed in that case too.
    Returns the processes that nobody else had told to stop.
    """
    until = time.monotonic() + _STANDS_S
    told: set[int] = set()
    ours: set[int] = set()
    while time.monotonic() < until:
        fresh = {task.pid: task.ppid for task in pod_processes.tasks() if task.pid not in told and _runs(task)}
        if not fresh:
            break
        first = [pid for pid, parent in fresh.items() if parent not in fresh]
        ours.update(pid for pid in first if not pod_processes.pending(pid, SIGSTOP) and procfs.state(pid) != "T")
        stop_and_wait(first, until)
        told.update(first)
    return ours


def _runs(task: pod_processes.Task) -> bool:
    """Return whether a task counts as running, even if a worker's server holds it briefly to restart a call."""
    if task.state == "t" and pod_processes.OURS:
        return int(procfs.status_or_empty(task.pid).get("TracerPid", "0")) in (0, *pod_processes.OURS)
    return task.state not in "ZXTt"


def stop_and_wait(pids: list[int], until: float = 0.0) -> None:
    """Stop running processes, and wait until they have stopped or the time has run out."""
    until = until or time.monotonic() + _STANDS_S
    for pid, thread in [(pid, _ask_to_stop(pid)) for pid in pids]:
        while thread != pid and procfs.state(thread) not in "TZX" and time.monotonic() < until:
            time.sleep(0.0002)
        if thread != pid and "T" not in (procfs.state(thread), procfs.state(pid)):
            pod_processes.stop([pid])  # the signal has ended with its thread
        wait_until_stopped(pid, until)


def _ask_to_stop(pid: int) -> int:
    """Send SIGSTOP, to another thread than the main one if there is any, and return that thread.

    While the main thread has SIGSTOP to take, the kernel gives the signals of the process to other threads, where they
    do not end the main thread's wait.
    """
    for thread in procfs.threads(pid):
        if thread != pid:
            try:
                syscalls.signal_thread(pid, thread, SIGSTOP)
            except OSError:
                continue  # it has ended
            return thread
    pod_processes.stop([pid])
    return pid


def forget(
    found: list[pod_processes.Task], asleep: list[int], waits: interrupted_calls.Waits, news: ChildNews
) -> list[int]:
    """Wait until these processes stop, undo the SIGCHLD and EINTR that this causes, and return the stopped PIDs.

    `asleep`: processes that the user had stopped; `waits`: the calls that CRIU interrupted.
    """
    until = time.monotonic() + _STANDS_S
    standing = [task.pid for task in found if task.state == "T" or wait_until_stopped(task.pid, until)]
    for pid in standing:  # all are stopped now, so no further SIGCHLD can arrive
        told = pod_processes.pending(pid, SIGCHLD)
        for thread in {*waits.of(pid), *([pid] if told else [])}:
            try:
                ptrace.hold(thread)
                try:
                    arrive(thread, until)
                    wait_on(thread, waits)
                    if told and thread == pid:
                        drop_stop_report(thread, asleep, news)
                finally:
                    ptrace.let_go(thread)
            except ptrace.SeizeError, OSError:
                continue  # it has ended
    return standing


def forget_held(thread: int, pid: int, asleep: list[int], waits: interrupted_calls.Waits, news: ChildNews) -> None:
    """Remove the traces of our SIGSTOP and SIGCONT from a held thread; raises SeizeError if it has ended."""
    wait_on(thread, waits)
    if thread == pid:
        drop_stop_report(pid, asleep, news)
        if origin(pid, SIGCONT) == (0, os.getpid()):
            drop_signal(pid, SIGCONT)


def wait_until_stopped(pid: int, until: float = 0.0) -> bool:
    """Wait until all threads of a process have stopped; False if it ends or the time runs out.

    The main thread may stop while others still compute, and CRIU saves no process that is stopped in part.
    """
    until = until or time.monotonic() + _STANDS_S
    for thread in (pid, *procfs.threads(pid)):
        while (state := procfs.state(thread)) != "T":
            if state in "ZX" and thread != pid:
                break  # just this thread has ended
            if state in "ZX" or time.monotonic() > until:
                return False
            time.sleep(0.0002)
    return True


def arrive(thread: int, until: float = 0.0) -> int:
    """Wait until a held thread stops, and return its wait status; raises SeizeError."""
    until = until or time.monotonic() + _STANDS_S
    while (status := ptrace.stop_of(thread, wait=False)) is None:
        if time.monotonic() > until:
            raise ptrace.SeizeError(f"thread {thread} does not stop")
        time.sleep(0.00002)
    return status


def wait_on(thread: int, waits: interrupted_calls.Waits) -> None:
    """Make a held thread restart the system call that the stop interrupted; x86-64 only, see `interrupted_calls.py`."""
    machine = ptrace.MACHINES.get(os.uname().machine)
    if machine is None or "asked" not in machine.places:
        return
    now = ptrace.registers(thread, machine)
    result, pc, rcx, *arguments = (machine.get(now, name) for name in ("result", "pc", "rcx", *ARGUMENTS))
    number = waits.number(thread, machine.get(now, "asked"), arguments)
    if result == _EINTR:
        if (call := waits.again(thread, number, arguments)) is not None:
            waits.detours.restart(thread, now, waits.own_number(thread, number), call)
    elif pc + CALL_BYTES == rcx and waits.was_in(thread, (result, arguments)):
        if code := interrupted_calls.restart_code(result, arguments):
            ptrace.set_registers(thread, machine.put(now, asked=result, result=code, pc=rcx))
    elif short_calls.is_short(thread, number, arguments, result, pc, rcx):
        try:
            short_calls.finish(thread, number, arguments, now)
        except (ptrace.SeizeError, OSError) as error:  # the process may be forbidden to map executable memory
            print(f"a call of thread {thread} stays short: {error}", file=sys.stderr, flush=True)


def all_wait_on(threads: Iterable[int], waits: interrupted_calls.Waits) -> None:
    """Restart the interrupted system calls of running threads that were held briefly."""
    for thread in threads:
        try:
            wait_on(thread, waits)
        except ptrace.SeizeError:
            continue  # it was killed


def drop_stop_report(pid: int, asleep: list[int], news: ChildNews) -> None:
    """Drop the SIGCHLD that reports a stopped child, unless the user stopped that child."""
    code, child = origin(pid, SIGCHLD)
    if code == _STOPPED and child not in asleep:
        drop_child_signal(pid, news)


def origin(pid: int, number: int) -> tuple[int, int]:
    """Return the code and sender of a signal that is pending for a held process; (0, 0) if there is none."""
    found = (_CODE_AND_PID.unpack_from(one) for one in ptrace.waiting(pid) if one[0] == number)
    return next(found, (0, 0))


def drop_child_signal(pid: int, news: ChildNews) -> None:
    """Discard a held process's pending SIGCHLD, unless it was pending before the freeze or reports a child's exit."""
    if pid in news.unread:
        return
    drop_signal(pid, SIGCHLD)
    # Only one SIGCHLD can be pending, so that of a child's end may have been merged into the one just dropped.
    if any(procfs.state(child) == "Z" for child in procfs.children(pid) if child not in news.heard):
        os.kill(pid, SIGCHLD)


def continue_held(pid: int, reported: bool = False) -> None:
    """Continue a stopped, held process without delivering SIGCONT to it; ptrace still keeps it from running.

    `reported`: wait() will tell its parent that it was continued.
    """
    os.kill(pid, SIGCONT)
    drop_signal(pid, SIGCONT)  # on its way there the process sends SIGCHLD to its parent
    if not reported:
        os.waitid(os.P_PID, pid, os.WCONTINUED | os.WNOHANG)  # reported only once, to the tracer or to the parent


def hold_new(pid: int) -> None:
    """Hold a child that was sent SIGSTOP before its first instruction, and undo that signal; raises SeizeError."""
    ptrace.hold(pid)
    arrive(pid)
    continue_held(pid)


def drop_signal(pid: int, number: int) -> None:
    """Drop a pending signal of a held process, none of whose threads runs; raises SeizeError.

    The main thread is resumed with all other signals blocked, so the first thing it does is to take this one.  It stops
    for its tracer then, without having executed anything, and the signal is never passed on.
    """
    blocked = ptrace.mask(pid)
    ptrace.mask(pid, ptrace.ALL_SIGNALS & ~(1 << number - 1))
    try:
        while pod_processes.pending(pid, number):
            ptrace.ptrace(ptrace.CONT, pid)
            try:
                status = arrive(pid)
            except ptrace.SeizeError:  # a stop signal from outside has just cancelled a SIGCONT
                ptrace.interrupt(pid)
                status = arrive(pid)
            if ptrace.signalled(status) and os.WSTOPSIG(status) == number:
                return
    finally:
        ptrace.mask(pid, blocked)
