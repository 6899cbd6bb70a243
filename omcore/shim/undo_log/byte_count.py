"""Notices when the job's logs grow by more bytes than the job has written.

The kernel counts what each process writes, by whatever call and descriptor, and adds a child's count to its parent's.
So this holds on every file system, also if the job appends behind a foreign line.  But the count includes the job's
other output, which hides as many foreign bytes between the same two looks.
"""

from __future__ import annotations

import os
import resource
import time

from omcore.capture import pod_processes
from omcore.host.linux import procfs
from omcore.shim.undo_log import holders

_SIGCHLD = 17

Count = tuple[int, tuple[int, ...]]
"""A number of bytes, and what it leaves out.  Two counts can be compared only if they leave out the same."""


class ByteCount:
    """Follows files that the job can only append to."""

    def __init__(self) -> None:
        self.sizes: dict[str, tuple[int, int]] = {}  # the inode and size of each
        self._written: Count | None = None  # before any of those sizes
        self._zombies: list[int] = []
        self._suspected = 0, 0.0  # at which count, and since when

    def follow(self, path: str, info: os.stat_result) -> None:
        """Begin with a file to which no write of the job is under way."""
        if not self.sizes:
            self._written = self._count()
        self.sizes[path] = info.st_ino, info.st_size

    def look(self) -> list[str]:
        """Return the files that have turned out to have another writer.  Their attributes must be fresh."""
        if not self.sizes or (count := self._count()) is None:
            return []
        sizes = {path: _state(path) for path in self.sizes}
        grown = {
            path: size - self.sizes[path][1]
            for path, (inode, size) in sizes.items()
            if inode == self.sizes[path][0] and size > self.sizes[path][1]
        }
        shared: list[str] | None = []
        if (base := self._written) and base[1] == count[1] and sum(grown.values()) > max(0, count[0] - base[0]):
            shared = self._confirmed(grown, count[0], base)
        if shared is not None:
            self.sizes, self._written, self._suspected = sizes, count, (0, 0.0)
        return shared or []

    def _confirmed(self, grown: dict[str, int], count: int, base: Count) -> list[str] | None:
        """Return the files whose growth is not the job's once its writes have returned; None if it is too early."""
        if self._suspected[0] != count or not self._suspected[1]:
            self._suspected = count, time.monotonic()
        held = [one for some in holders.of(grown).values() for one in some]
        if holders.may_be_writing(held, time.monotonic() - self._suspected[1]) or (last := self._count()) is None:
            return None
        own = last[0] - base[0]
        if last[1] != base[1] or not 0 <= own < sum(grown.values()) or any(map(_drops_counts, pod_processes.pids())):
            return []
        return [path for path, more in grown.items() if more > own] or list(grown)

    def _count(self) -> Count | None:
        """Return how many bytes the job has written; None if that cannot be told at this moment.

        An ordinary user can read neither the count of a zombie nor the shim's own, to which those of orphans go.
        """
        pids, total, zombies = pod_processes.pids(), 0, []
        for pid in sorted(pids):
            try:
                total += _written_by(pid)
            except OSError, ValueError:
                if procfs.state(pid) != "Z" or len(procfs.threads(pid)) > 1:
                    return None
                zombies.append(pid)
        are_new, self._zombies = zombies and zombies != self._zombies, zombies  # as a rule they are soon reaped
        if are_new or pod_processes.pids() != pids:
            return None
        orphans = resource.getrusage(resource.RUSAGE_CHILDREN)  # each of them has given up its processor at least once
        return total, (orphans.ru_nvcsw + orphans.ru_nivcsw + orphans.ru_minflt, *zombies)


def _written_by(pid: int) -> int:
    return int(procfs.read(pid, "io").partition(b"wchar:")[2].partition(b"\n")[0])


def _drops_counts(pid: int) -> bool:
    """Return whether the children of a process end without adding their counts to its own."""
    return bool(int(procfs.status_or_empty(pid).get("SigIgn", "0"), 16) >> _SIGCHLD - 1 & 1)


def _state(path: str) -> tuple[int, int]:
    try:
        info = os.lstat(path)
    except OSError:
        return 0, 0
    return info.st_ino, info.st_size
