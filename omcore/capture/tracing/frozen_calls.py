"""Keeps the calls of a tree that a cgroup has frozen from failing with EINTR, as epoll_wait() does at the thaw."""

from __future__ import annotations

from omcore.capture import clocks
from omcore.capture.tracing import holding, stops
from omcore.capture.tracing.interrupted_calls import Seen, Waits
from omcore.host.linux.ptrace import SeizeError


def look(pids: list[int], seen: Seen) -> Waits:
    """Return the calls of processes that have just been frozen.  `seen`: those before the freeze.  Raises OSError."""
    waits = Waits(pids, clocks.Clock(clocks.offset(), pids[0]), seen=seen)
    waits.use_remainders()
    return waits


def restart(pids: list[int], waits: Waits) -> None:
    """Make the threads of these frozen processes wait on when they are thawed."""

    def wait_on(thread: int) -> int:
        stops.wait_on(thread, waits, frozen=True)
        return 0

    for thread in (thread for pid in pids for thread in waits.of(pid)):
        try:
            holding.while_held(thread, wait_on)
        except (SeizeError, OSError):
            continue  # it was killed
