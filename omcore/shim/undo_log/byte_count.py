"""Notices when the job's logs grow by more bytes than the job has written.

The kernel counts what each process writes, by whatever call and descriptor, and adds a child's count to its parent's.
So this holds on every file system, also if the job appends behind a foreign line.  But the count includes the job's
other output, which hides as many foreign bytes between the same two looks.
"""

from __future__ import annotations

import os
import time

from omcore.capture import processes
from omcore.host.linux import procfs
from omcore.shim.undo_log import holders

_SIGCHLD = 17


class ByteCount:
    """Follows files that the job can only append to."""

    def __init__(self) -> None:
        self.sizes: dict[str, tuple[int, int]] = {}  # the inode and size of each
        self._written: int | None = None  # before any of those sizes
        self._suspected = 0, 0.0  # at which count, and since when

    def follow(self, path: str, info: os.stat_result) -> None:
        """Begin with a file to which no write of the job is under way."""
        if not self.sizes:
            self._written = written()
        self.sizes[path] = info.st_ino, info.st_size

    def look(self) -> list[str]:
        """Return the files that have turned out to have another writer.  Their attributes must be fresh."""
        if not self.sizes or (count := written()) is None:
            return []
        sizes = {path: _state(path) for path in self.sizes}
        grown = {
            path: size - self.sizes[path][1]
            for path, (inode, size) in sizes.items()
            if inode == self.sizes[path][0] and size > self.sizes[path][1]
        }
        shared: list[str] | None = []
        if grown and self._written is not None and sum(grown.values()) > count - self._written:
            shared = self._confirmed(grown, count, self._written)
        if shared is not None:
            self.sizes, self._written, self._suspected = sizes, count, (0, 0.0)
        return shared or []

    def _confirmed(self, grown: dict[str, int], count: int, base: int) -> list[str] | None:
        """Return the files whose growth is not the job's once its writes have returned; None if it is too early."""
        if self._suspected[0] != count or not self._suspected[1]:
            self._suspected = count, time.monotonic()
        held = [one for some in holders.of(grown).values() for one in some]
        if holders.may_be_writing(held, time.monotonic() - self._suspected[1]) or (last := written()) is None:
            return None
        if sum(grown.values()) <= last - base or any(map(_drops_counts, processes.pids())):
            return []
        return [path for path, more in grown.items() if more > last - base] or list(grown)


def written() -> int | None:
    """Return how many bytes the job has written, but for a constant; None if that cannot be told at this moment."""
    try:
        pids = processes.pids()
        of_orphans = _count("self") - _count("thread-self")
        total = of_orphans + sum(map(_count, sorted(pids)))
    except (OSError, ValueError):  # a process has ended, or the kernel does not count
        return None
    return total if processes.pids() == pids else None


def _count(of: int | str) -> int:
    return int(procfs.read(of, "io").partition(b"wchar:")[2].partition(b"\n")[0])


def _drops_counts(pid: int) -> bool:
    """Return whether the children of a process end without adding their counts to its own."""
    return bool(int(procfs.status_or_empty(pid).get("SigIgn", "0"), 16) >> _SIGCHLD - 1 & 1)


def _state(path: str) -> tuple[int, int]:
    try:
        info = os.lstat(path)
    except OSError:
        return 0, 0
    return info.st_ino, info.st_size
