"""Locks on ranges of a file that belong to an open file, and not to a process.  All calls raise OSError."""

from __future__ import annotations

import fcntl
import os
import struct

_FLOCK = struct.Struct("hhqqi4x")

type RangeLock = tuple[int, int, int]
"""A kind such as F_WRLCK, the first byte, and the length; 0 has no end."""

WHOLE_FILE: RangeLock = (fcntl.F_WRLCK, 0, 0)


def packed(kind: int, start: int, length: int) -> bytes:
    """Return a `struct flock`."""
    return _FLOCK.pack(kind, os.SEEK_SET, start, length, 0)


def take(fd: int, lock: RangeLock) -> None:
    """Take or release a lock.  A busy one raises BlockingIOError."""
    fcntl.fcntl(fd, fcntl.F_OFD_SETLK, packed(*lock))


def in_the_way(fd: int, lock: RangeLock) -> RangeLock:
    """Return another owner's lock that excludes this one; its kind is F_UNLCK if there is none."""
    kind, _, start, length, _ = _FLOCK.unpack(fcntl.fcntl(fd, fcntl.F_OFD_GETLK, packed(*lock)))
    return kind, start, length
