"""Holds threads of the job by ptrace for a moment, so that an `Agent` can work in them."""

from __future__ import annotations

from omcore.linux import ptrace
from omcore.linux.ptrace import SeizeError
from omcore.linux.thread_hold import ThreadHold
from omcore.shim import processes
from omcore.shim.carried import stops
from omcore.shim.carried.agent import Agent

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from omcore.shim.carried.interrupted_calls import Waits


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
    """Holds all threads of the running job."""

    def __init__(self) -> None:
        self._hold = ThreadHold()

    @property
    def threads(self) -> dict[int, int]:
        """The process of each held thread."""
        return self._hold.threads

    def take(self) -> None:
        """Hold every thread and wait until all have stopped; raises SeizeError."""
        self._hold.take(processes.pids)

    def leave(self, waits: Waits) -> None:
        """Release all threads, and restart the calls that the hold interrupted."""
        with self._hold:
            for tid in self.threads:
                try:
                    stops.wait_on(tid, waits)
                except SeizeError:
                    continue  # it was killed
