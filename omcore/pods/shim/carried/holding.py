"""Holds threads of the job by ptrace for a moment, so that an `Agent` can work in them."""

from __future__ import annotations

from omcore.host.linux import ptrace
from omcore.pods.shim.carried import stops
from omcore.pods.shim.carried.agent import Agent

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable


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
