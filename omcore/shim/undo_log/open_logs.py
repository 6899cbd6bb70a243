"""Notices when another program appends to a file that the job has open for appending.

The position of such a descriptor is the end of its own last write.  So a file that grows beyond all of the job's
positions has another writer, on whatever node.  A foreign write that the job follows before the next look is missed.
"""

from __future__ import annotations

import os
import time

from omcore.capture import processes
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.call_numbers import X86_64

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

_WRITES = {b"%d" % X86_64[name] for name in ("write", "writev", "pwritev2")}
_LONGEST_WRITE_S = 0.2  # of a thread that runs; a write makes the file longer before it moves the position


class _Seen:
    """A file's size and the job's positions in it, when all of its growth could be the job's."""

    def __init__(self, size: int, ends: set[int]) -> None:
        self.size, self.ends = size, ends
        self.suspected_at = 0.0


class OpenLogs:
    """The files that the job may have open for appending.  All methods may raise OSError."""

    def __init__(self, paths: Iterable[str]) -> None:
        self.paths: dict[str, _Seen | None] = dict.fromkeys(paths)
        self.look()

    def opened(self, path: str) -> None:
        """Begin again with a file, to which the job may write through a descriptor that no look will see."""
        self.paths[path] = None

    def look(self) -> list[str]:
        """Return the files that have turned out to have another writer, and stop following them."""
        sizes = {path: _size(path) for path in self.paths}
        changed = {path for path, seen in self.paths.items() if seen is None or seen.size != sizes[path]}
        holders: dict[str, list[tuple[int, int]]] = {path: [] for path in changed}
        for pid, fd, link in procfs.descriptors(processes.pids()) if changed else ():
            holders.get(link, []).append((pid, fd))
        return [path for path in changed if self._has_other_writer(path, sizes[path], holders[path])]

    def _has_other_writer(self, path: str, size: int, holders: list[tuple[int, int]]) -> bool:
        seen, now = self.paths[path], time.monotonic()
        calls = {call for pid, fd in holders for call in _calls(pid, fd)}  # before the positions, which they move
        if not (ends := _ends(holders)):
            del self.paths[path]
            return False
        if seen is None or len(ends) < len(seen.ends) or size <= max(seen.size, *ends):
            self.paths[path] = _Seen(size, ends)
            return False
        if ends != seen.ends or not seen.suspected_at:
            seen.ends, seen.suspected_at = ends, now
        if "writes" in calls or ("runs" in calls and now - seen.suspected_at < _LONGEST_WRITE_S):
            return False
        del self.paths[path]
        return True


def _size(path: str) -> int:
    syscalls.revalidate(path)
    try:
        return os.lstat(path).st_size
    except OSError:
        return 0


def _ends(holders: list[tuple[int, int]]) -> set[int]:
    """Return the positions of the descriptors that write; none if one of them does not append."""
    found = set()
    for pid, fd in holders:
        try:
            info = procfs.fdinfo(pid, fd)
        except OSError:
            continue  # it has been closed
        if (flags := int(info["flags"], 8)) & os.O_ACCMODE:
            if not flags & os.O_APPEND:
                return set()
            found.add(int(info["pos"]))
    return found


def _calls(pid: int, fd: int) -> set[str]:
    """Return "writes" if a thread of a process waits in a write to this descriptor, and "runs" if one may be in one."""
    found = set()
    for thread in procfs.threads(pid):
        try:
            number, *arguments = procfs.read(thread, "syscall").split()
        except (OSError, ValueError):
            number, arguments = b"running", []
        if number == b"running":
            found.add("runs")
        elif number in _WRITES and int(arguments[0], 16) == fd:
            found.add("writes")
    return found
