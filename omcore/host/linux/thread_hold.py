"""Holds threads by ptrace, so that they stay stopped whatever signal they get, and releases them with no signal lost.

A traced thread stops for its tracer before each signal that it takes.  That stop looks much like the one that was
asked for, but detaching from it would drop the signal.  So the signal is passed on and the thread is stopped again; it
executes no instruction in between.

The main thread is held last and released first.  Otherwise other threads would take the signals of the process, which
would then not end the main thread's wait.

An exec() in any thread kills the others, waits until their tracer has reaped them, and then takes the ID of the first
one.  So an ID that was held may come to mean a thread that runs, traced or not.
"""

from __future__ import annotations

import _thread
import os
import sys
import time
from collections.abc import Callable, Iterable

from omcore.host.linux import procfs, ptrace
from omcore.host.linux.kernel import thread_starter
from omcore.host.linux.ptrace import SeizeError

STOPS_S = 2.0
_PAUSE_S = 0.0001
_TAKES_S = 1.0


class ThreadHold:
    """The threads that the calling thread traces.  As a context manager it releases them at the end."""

    def __init__(self) -> None:
        self.threads: dict[int, int] = {}  # the PID for each thread ID
        self._visited: set[int] = set()  # processes, also those of which no thread is held yet

    def __enter__(self) -> ThreadHold:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def take(self, pids: Callable[[], Iterable[int]], within_s: float = STOPS_S) -> None:
        """Hold all threads of running processes; raises SeizeError.

        `pids` is called until no new thread appears, because a running thread may create others.
        """
        taking = _thread.allocate_lock()
        with taking:
            try:
                thread_starter.start(lambda: self._reap_while(taking))
            except RuntimeError as error:  # a limit of tasks
                print(f"an exec() could block the hold: {error}", file=sys.stderr, flush=True)
            while self.take_stopped(pids(), within_s) or self._forget_replaced():
                pass

    def take_stopped(self, pids: Iterable[int], within_s: float = STOPS_S) -> bool:
        """Hold all threads of stopped processes; True if a thread was newly held or vanished.  Raises SeizeError."""
        until, changed = time.monotonic() + within_s, False
        for pid in pids:
            self._visited.add(pid)
            for thread in sorted(procfs.threads(pid), key=pid.__eq__):
                if thread in self.threads:
                    continue
                if self._seize(thread, pid, until):
                    self._arrive(thread, until)
                    changed = True
                else:
                    changed |= procfs.state(thread) != "Z"
        return changed

    def release(self) -> None:
        """Release all held processes in reverse order.  One that a signal has stopped stays stopped."""
        held: dict[int, list[int]] = {}
        for thread, pid in self.threads.items():
            held.setdefault(pid, []).append(thread)
        self.threads = {}
        for pid in reversed(held):
            release_process(pid, held[pid])

    def _forget_replaced(self) -> bool:
        """Forget each held main thread whose ID another thread has taken by exec(); True if there was one."""
        replaced = [pid for pid in set(self.threads.values()) if pid in self.threads and not _has_arrived(pid)]
        for pid in replaced:
            del self.threads[pid]
        return bool(replaced)

    def _seize(self, thread: int, pid: int, until: float) -> bool:
        """Trace a thread and ask it to stop; False if it has ended.  Waits while somebody else traces it."""
        while True:
            try:
                ptrace.hold(thread)
                break
            except SeizeError:
                if procfs.state(thread) in "ZX":
                    return False
                if _interrupt_stray(thread):
                    break
                if time.monotonic() > until or not _may_be_free_soon(thread):
                    raise
                time.sleep(_PAUSE_S)
        self.threads[thread] = pid
        return True

    def _arrive(self, thread: int, until: float) -> bool:
        """Wait until a traced thread has stopped for us; False if it has ended or was replaced."""
        try:
            while (status := ptrace.stop_of(thread, wait=False)) is None or ptrace.signalled(status):
                if status is not None:
                    ptrace.interrupt(thread)
                    ptrace.let_on(thread, status)
                elif self.threads[thread] == thread and procfs.status_or_empty(thread).get("TracerPid") == "0":
                    del self.threads[thread]
                    return False
                if time.monotonic() > until:
                    raise SeizeError(f"thread {thread} does not stop")
                time.sleep(_PAUSE_S)
        except (SeizeError, ChildProcessError) as error:  # the latter if an exec() gave it the ID of its process
            if procfs.state(thread) not in "ZX":
                raise SeizeError(str(error)) from error
            if self.threads.pop(thread) != thread:  # its process cannot be reaped while we hold this zombie
                _reap(thread)
            return False
        return True

    def _reap_while(self, taking: _thread.LockType) -> None:
        """Reap held threads that an exec() has killed; otherwise the exec(), and our attach to its thread, block."""
        while not taking.acquire(timeout=0.05):
            for thread in [thread for pid in list(self._visited) for thread in procfs.threads(pid) if thread != pid]:
                try:
                    if procfs.state(thread) == "Z":
                        os.waitpid(thread, ptrace.WALL | os.WNOHANG)
                except ChildProcessError:
                    continue


def release_process(pid: int, threads: list[int]) -> None:
    """Detach from a process's threads.  The main thread goes first, so that it handles the pending signals."""
    if pid in threads:
        ptrace.let_go(pid)
        until = time.monotonic() + _TAKES_S
        while len(threads) > 1 and has_signal_to_take(pid) and time.monotonic() < until:
            time.sleep(_PAUSE_S)
    for thread in threads:
        if thread != pid:
            ptrace.let_go(thread)


def has_signal_to_take(pid: int) -> bool:
    """Return whether a signal for a process waits for a handler in its main thread."""
    try:
        fields = procfs.status(pid)
    except OSError:
        return False
    due = int(fields["ShdPnd"], 16) & int(fields["SigCgt"], 16) & ~int(fields["SigBlk"], 16)
    return bool(due) and fields["State"].strip()[0] not in "TZX"


def _has_arrived(thread: int) -> bool:
    """Return whether a thread is in a ptrace stop whose wait status we have already collected."""
    try:
        news = ptrace.WALL | os.WSTOPPED | os.WNOHANG | os.WNOWAIT
        return procfs.state(thread) == "t" and os.waitid(os.P_PID, thread, news) is None
    except ChildProcessError:
        return False


def _interrupt_stray(thread: int) -> bool:
    """Interrupt a thread that we trace but do not hold, after an exec() or a timeout; return False for any other."""
    return not _has_arrived(thread) and ptrace.try_interrupt(thread)  # if it has arrived, another hold has it


def _reap(thread: int) -> None:
    try:
        os.waitpid(thread, ptrace.WALL | os.WNOHANG)
    except ChildProcessError:
        return  # it is gone already


def _may_be_free_soon(thread: int) -> bool:
    """Return whether seizing a thread can have failed for another tracer, rather than for lack of permission."""
    try:
        os.readlink(f"/proc/{thread}/exe")  # needs nearly the same permission
    except PermissionError:
        return False
    except OSError:
        return True  # it is ending
    return True
