"""Holds threads of the job by ptrace for a moment, so that an `Agent` can work in them, and lets go of them."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Protocol

from omcore.capture import pod_processes
from omcore.capture.clocks import Clock
from omcore.capture.tracing import stops
from omcore.capture.tracing.agent import Agent
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.host.linux.thread_hold import STOPS_S

_PAUSE_S = 0.0001


Pids = Callable[[], Iterable[int]]
HoldOf = Callable[[Pids], contextlib.AbstractContextManager[dict[int, int]]]
"""Holds at least these running processes, as `for_a_moment` does."""


class Holder(Protocol):
    """A `ThreadHold`, or the pod's tracer."""

    threads: dict[int, int]

    def take(self, pids: Pids) -> None: ...
    def release(self) -> None: ...


@contextlib.contextmanager
def for_a_moment(holder: Holder, pids: Pids, clock: Clock) -> Iterator[dict[int, int]]:
    """Hold running processes without a trace, and yield the process of each held thread.  Raises SeizeError."""
    waits = Waits(pids(), clock)
    try:
        holder.take(pids)
        waits.confirm()
        yield holder.threads
    finally:
        try:
            stops.all_wait_on(holder.threads, waits)
        finally:
            holder.release()


def have_it_call(thread: int, name: str, *arguments: int) -> int:
    """Run a system call in one thread of a stopped process, leaving it stopped.  Raises SeizeError."""

    def call(thread: int) -> int:
        with Agent(thread, thread) as agent:
            return agent.call(name, *arguments)

    return while_held(thread, call)


def while_held(thread: int, work: Callable[[int], int]) -> int:
    """Hold one thread of a stopped process with ptrace while `work` runs; raises SeizeError."""
    ptrace.hold(thread)
    try:
        stops.arrive(thread)
        return work(thread)
    finally:
        ptrace.let_go(thread)


def by_process(threads: dict[int, int]) -> dict[int, list[int]]:
    """Return the threads of each process, given the process of each thread."""
    found: dict[int, list[int]] = {}
    for thread, pid in threads.items():
        found.setdefault(pid, []).append(thread)
    return found


def leave_stopped(threads: dict[int, int], stopped: Container[int] = ()) -> None:
    """Detach from held threads so that SIGSTOP stops them before they execute anything.  `stopped` need no signal.

    One thread of each process takes the signal, which then waits for the others.
    """
    held, until = by_process(threads), time.monotonic() + STOPS_S
    for pid, (first, *_) in held.items():
        try:
            if first not in stopped:
                syscalls.signal_thread(pid, first, pod_processes.SIGSTOP)
        except ProcessLookupError:
            pass  # it was killed
        ptrace.let_go(first)
    for first, *others in held.values():
        while procfs.state(first) not in "TZX" and time.monotonic() < until:
            time.sleep(_PAUSE_S)
        for thread in others:
            ptrace.let_go(thread)
    for pid in held:
        stops.wait_until_stopped(pid)


def let_go_of_all(pids: list[int], but: Container[int] = ()) -> None:
    """Detach from the threads of these processes that work which has failed may have left held."""
    for thread in (thread for pid in pids for thread in procfs.threads(pid) if thread not in but):
        if procfs.status_or_empty(thread).get("TracerPid") == str(os.getpid()):
            ptrace.let_go(thread)
