"""Holds threads of the job by ptrace for a moment, so that an `Agent` can work in them."""

from __future__ import annotations

import _thread
import os
import sys
import time

from omcore.linux import ptrace
from omcore.linux.ptrace import SeizeError
from omcore.shim import processes
from omcore.shim.carried import stops
from omcore.shim.carried.agent import Agent

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from omcore.shim.carried.interrupted_calls import Waits

_WALL = 0x40000000
_STOPS_S = 2.0


def have_it_call(thread: int, name: str, *arguments: int) -> int:
    """Have one thread of a stopped process make a call; it is stopped afterwards.  Raises SeizeError."""

    def call(thread: int) -> int:
        agent = Agent(thread, thread)
        try:
            return agent.call(name, *arguments)
        finally:
            agent.leave()

    return while_held(thread, call)


def while_held(thread: int, work: Callable[[int], int]) -> int:
    """Hold one thread of a stopped process for this work on it; raises SeizeError."""
    ptrace.hold(thread)
    try:
        stops.arrive(thread)
        return work(thread)
    finally:
        ptrace.let_go(thread)


class Still:
    """Holds all threads of the running job by ptrace."""

    def __init__(self) -> None:
        self.threads: dict[int, int] = {}  # their processes

    def take(self) -> None:
        """Hold every thread and wait until all have stopped; raises SeizeError."""
        taking = _thread.allocate_lock()
        with taking:
            try:
                _thread.start_new_thread(self._reap_while, (taking,))
            except RuntimeError as error:  # a limit of tasks, or a time namespace on an old kernel
                print(f"an exec() could block the hold: {error}", file=sys.stderr, flush=True)
            self._take(time.monotonic() + _STOPS_S)

    def _reap_while(self, taking: _thread.LockType) -> None:
        """Reap held threads that an exec() has killed: it waits for that, and seizing its thread waits for it."""
        while not taking.acquire(timeout=0.05):
            for tid in [tid for task in processes.tasks() for tid in processes.threads(task.pid) if tid != task.pid]:
                try:
                    if processes.state(tid) == "Z":
                        os.waitpid(tid, _WALL | os.WNOHANG)
                except ChildProcessError:
                    continue

    def _take(self, until: float) -> None:
        fresh = True
        while fresh:  # one that runs may make others
            fresh = False
            for task in processes.tasks():
                for tid in processes.threads(task.pid):
                    if tid not in self.threads and self._hold(tid, task.pid, until):
                        fresh = True

    def _hold(self, tid: int, pid: int, until: float) -> bool:
        try:
            ptrace.hold(tid)
            self.threads[tid] = pid
            while (status := ptrace.stop_of(tid, wait=False)) is None or ptrace.signalled(status):
                if status is not None:  # a signal was faster than we, and must not get lost
                    ptrace.interrupt(tid)
                    ptrace.let_on(tid, status)
                if time.monotonic() > until:
                    raise SeizeError(f"thread {tid} does not stop")
                time.sleep(0.0002)
        except SeizeError:
            if _lives(pid, tid):
                raise
            self.threads.pop(tid, None)
            return False
        return True

    def leave(self, waits: Waits) -> None:
        """Release all threads, and restart the calls that the hold interrupted."""
        for tid in self.threads:
            try:
                stops.wait_on(tid, waits)
                ptrace.release(tid)
            except SeizeError:
                continue  # it was killed
        self.threads = {}


def _lives(pid: int, tid: int) -> bool:
    try:
        with open(f"/proc/{pid}/task/{tid}/stat", encoding="utf-8", errors="replace") as file:
            return file.read().rpartition(")")[2].split()[0] not in "ZX"
    except (FileNotFoundError, ProcessLookupError):
        return False
