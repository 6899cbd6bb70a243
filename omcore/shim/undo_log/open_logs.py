"""Notices when another program appends to a file that the job has open for appending.

The position of such a descriptor is the end of its own last write.  So a file that grows beyond all of the job's
positions has another writer, on whatever node.  For a foreign write that the job follows with one of its own before the
next look, there are `visits.py` and `byte_count.py`.

Writes are not trapped.  A filter sees only the number of a descriptor and cannot be removed, so it would stop all
output of a shell's children.  And to outlast a power failure, a record would have to reach the disk before each write.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Collection, Iterable

import msgspec

from omcore.host.linux import syscalls
from omcore.shim.undo_log import holders
from omcore.shim.undo_log.byte_count import ByteCount
from omcore.shim.undo_log.holders import Holder
from omcore.shim.undo_log.records import ABSENT
from omcore.shim.undo_log.visits import Visits


class _Seen(msgspec.Struct, eq=False):
    """A file's size and the job's positions in it, when all of its growth could be the job's."""

    size: int
    ends: set[int]
    suspected_at: float = 0.0


class OpenLogs:
    """The files that the job may have open for appending.  All methods may raise OSError."""

    def __init__(self, paths: Iterable[str]) -> None:
        """`paths` are open for writing in the job, which is stopped."""
        self.paths: dict[str, _Seen | None] = dict.fromkeys(paths)
        self._bytes, self._visits = ByteCount(), Visits()
        self.look()
        for path, held in holders.of(self.paths).items():
            self.follow(path, len(holders.openings(held)))

    @property
    def followed(self) -> Collection[str]:
        """The files that the job can only append to, and of which all of its openings are known."""
        return self._bytes.sizes.keys()

    def size_of(self, path: str) -> int:
        """Return the size of a `followed` file, or `ABSENT`."""
        return _size(path) if path in self.followed else ABSENT

    def follow(self, path: str, openings: int) -> None:
        """Add to `followed` a file that the job has opened so many times, and is not writing to at this moment."""
        try:
            info = os.lstat(path)
        except OSError:
            return
        if stat.S_ISREG(info.st_mode) and info.st_nlink == 1:
            self._bytes.follow(path, info)
            self._visits.follow(path, openings)

    def count(self, path: str, openings: int) -> None:
        """Note that the job is about to open a file for appending, or with -1 that this has failed."""
        self._visits.count(path, openings)

    def forget(self, path: str) -> None:
        """Take a file out of `followed`."""
        self._bytes.sizes.pop(path, None)
        self._visits.forget(path)

    def close(self) -> None:
        """Free what the kernel holds for us."""
        self._visits.close()

    def opened(self, path: str) -> None:
        """Begin again with a file, to which the job may write through a descriptor that no look will see."""
        self.paths[path] = None
        self._visits.hear()

    def look(self) -> list[str]:
        """Return the files that have turned out to have another writer, and stop following them."""
        unseen = {path for path, seen in self.paths.items() if seen is None}
        for path in unseen - holders.of(unseen).keys():  # most new files are closed by now
            del self.paths[path]
        sizes = {path: _size(path) for path in {*self.paths, *self.followed}}
        changed = {path for path, seen in self.paths.items() if seen is None or seen.size != sizes[path]}
        held = holders.of(changed)
        shared = {path for path in changed if self._has_other_writer(path, sizes[path], held.get(path, []))}
        shared.update(self._visits.look())
        for path in shared:  # first, or their growth would be held against the others
            self.forget(path)
        shared.update(self._bytes.look())
        for path in shared:
            self.paths.pop(path, None)
            self.forget(path)
        return sorted(shared)

    def _has_other_writer(self, path: str, size: int, held: list[Holder]) -> bool:
        seen, now = self.paths[path], time.monotonic()
        since_s = now - seen.suspected_at if seen and seen.suspected_at else 0.0
        is_writing = holders.may_be_writing(held, since_s)  # before the positions, which a write moves
        if not (ends := holders.ends(held)):
            del self.paths[path]
            return False
        if seen is None or len(ends) < len(seen.ends) or size <= max(seen.size, *ends):
            self.paths[path] = _Seen(size, ends)
            return False
        if ends != seen.ends or not seen.suspected_at:
            seen.ends, seen.suspected_at = ends, now
            return not (is_writing or since_s)
        return not is_writing


def _size(path: str) -> int:
    syscalls.revalidate(path)
    try:
        return os.lstat(path).st_size
    except OSError:
        return 0
