"""Estimates the memory in use on a node outside of its jobs' reservations."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from omcore.host.linux import procfs
from omcore.host.linux.proc import tree


class UnreservedMemory:
    """Estimates unreserved memory, keeping the last estimate while it stays within the possible bounds.

    An exact count is slow.  A job that forks uses between the size of its largest process and the sum of all.
    """

    def __init__(self, used: Callable[[], int]) -> None:
        self._used = used
        self._last = 1 << 60

    def measure(self, jobs: Iterable[tuple[int, int]]) -> int:
        """Return the unreserved bytes in use, given the root PID and the reserved bytes of each job."""
        before, least, most = self._used(), 0, 0
        for root, reserved in jobs:
            sizes = [_own_bytes(pid) for pid in tree(root)] if root else []
            least += min(reserved, max(sizes, default=0))
            most += min(reserved, sum(sizes))
        low, high = sorted((before, self._used()))
        self._last = max(0, low - most, min(self._last, high - least))
        return self._last


def _own_bytes(pid: int) -> int:
    status = procfs.status_or_empty(pid)
    return sum(int(status.get(name, "0").split()[0]) << 10 for name in ("RssAnon", "RssShmem"))
