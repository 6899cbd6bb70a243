"""Keeps output that a job's home does not take in a nameless file on the node, so that the job need not wait."""

from __future__ import annotations

import os

from omcore.shim.namespaces import Host

MOST_BYTES = 1 << 30
AFTER_S = 2.0
"""Output is spooled when the home has taken none for this long.  A home that is only slow slows the job."""


class Spool:
    """A queue of bytes, first in a file and then, if that takes no more, in memory."""

    def __init__(self, host: Host, directory: str) -> None:
        self._host, self._directory = host, directory
        self._fd = -1
        self._start = self.stored = 0  # offsets in the file
        self._rest = bytearray()
        self._spared_bytes = 0

    def __len__(self) -> int:
        return self.stored - self._start + len(self._rest)

    def has_room(self) -> bool:
        """Return whether the disk takes more.  All spools stop when it has lost a tenth of its free space."""
        try:
            if self._fd < 0:
                self._fd = self._host.open(self._directory, os.O_TMPFILE | os.O_RDWR | os.O_EXCL)
            if not self.stored:
                self._spared_bytes = self._free_bytes() * 9 // 10
            self._write()
            return not self._rest and self._free_bytes() > self._spared_bytes
        except OSError:
            return False

    def _free_bytes(self) -> int:
        disk = os.statvfs(self._fd)
        return disk.f_bavail * disk.f_frsize

    def append(self, data: bytes) -> None:
        """Add to the end; this cannot fail."""
        self._rest += data
        try:
            self._write()
        except OSError:
            return  # `has_room` tries again

    def _write(self) -> None:
        while self._rest:
            count = os.pwrite(self._fd, self._rest, self.stored)
            self.stored += count
            del self._rest[:count]

    def take(self, size: int) -> bytes:
        """Remove and return up to `size` bytes from the beginning.  Raises OSError."""
        if self._start < self.stored:
            data = os.pread(self._fd, min(size, self.stored - self._start), self._start)
            self._start += len(data)
        else:
            data = bytes(self._rest[:size])
            del self._rest[:size]
        if not len(self):
            self.close()
        return data

    def close(self) -> None:
        """Free the file."""
        if self._fd >= 0:
            os.close(self._fd)
        self._fd, self._start, self.stored = -1, 0, 0
