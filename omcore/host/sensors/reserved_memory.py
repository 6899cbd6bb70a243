"""How much of a node's memory is in use beside what its jobs have reserved."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from omcore.host.linux import procfs
from omcore.host.linux.proc import tree


class UnreservedMemory:
    """What a job with forks uses lies between its largest process and the sum of all, and an exact count is slow.

    So the last figure is kept for as long as it is possible by both bounds.
    """

    def __init__(self, used: Callable[[], int]) -> None:
        self._used = used
        self._last = 1 << 60

    def measure(self, jobs: Iterable[tuple[int, int]]) -> int:
        """Return the bytes, given the root PID and the reserved bytes of each job."""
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
