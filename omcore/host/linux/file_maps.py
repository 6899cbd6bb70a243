"""Maps a tmpfs file at an address aligned for huge pages.  Only the kernel reads the mapping."""

from __future__ import annotations

import ctypes
import os

from omcore.common.libc import libc

HUGE = 2 << 20
_READ, _SHARED_FIXED, _PRIVATE_ANONYMOUS = 1, 0x11, 0x22
_POPULATE_READ, _COLLAPSE = 22, 25


class FileMap:
    """A read-only mapping of the first `size` bytes of a file, at address `at`; raises OSError."""

    def __init__(self, fd: int, size: int) -> None:
        self.size = size
        self._room = libc.mmap(0, size + HUGE, 0, _PRIVATE_ANONYMOUS, -1, 0)
        self.at: int = self._room + -self._room % HUGE
        if self._room < 0 or libc.mmap(self.at, size, _READ, _SHARED_FIXED, fd, 0) < 0:
            error = ctypes.get_errno()
            self.close()
            raise OSError(error, os.strerror(error))

    def populate(self, start: int, size: int) -> None:
        """Map the pages of a range now, which is quicker than fault by fault."""
        libc.madvise(self.at + start, min(size, self.size - start), _POPULATE_READ)

    def collapse(self, start: int) -> bool:
        """Collapse a non-empty block into a huge page, regardless of mount options (Linux 6.1); False on failure."""
        return not libc.madvise(self.at + start, HUGE, _COLLAPSE)

    def close(self) -> None:
        """Unmap the file."""
        if self._room > 0:
            libc.munmap(self._room, self.size + HUGE)
        self._room = 0
