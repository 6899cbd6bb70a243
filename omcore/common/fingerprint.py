"""Tells whether a file is still the same one, on any node and without reading all of a large one."""

from __future__ import annotations

import os
import zlib

_END_BYTES = 64 << 10


def fingerprint(fd: int) -> str:
    """Return what stands for a file's size, its time, and the bytes at both its ends.  Raises OSError."""
    found = os.fstat(fd)
    ends = os.pread(fd, _END_BYTES, 0) + os.pread(fd, _END_BYTES, max(0, found.st_size - _END_BYTES))
    return f"{found.st_size} {found.st_mtime_ns} {zlib.crc32(ends)}"
