"""How much a user may still write.  statvfs() does not show a quota, such as systemd 258 sets on /dev/shm."""

from __future__ import annotations

import ctypes
import os
import struct

from omcore.common.libc import libc
from omcore.host.linux.call_numbers import NATIVE

_GET_USER_QUOTA = 0x800007 << 8
_QUOTA = struct.Struct("=3Q48x")  # struct if_dqblk: the hard and the soft limit in KiB, and the bytes in use


def free_bytes(place: os.PathLike[str] | str | int) -> int:
    """Return how many more bytes this user can store in a directory, given by path or descriptor; raises OSError."""
    space, left = os.statvfs(place), left_bytes(place)
    return space.f_bavail * space.f_frsize if left is None else min(left, space.f_bavail * space.f_frsize)


def left_bytes(place: os.PathLike[str] | str | int) -> int | None:
    """Return what is left of this user's quota there; None if there is none, or before Linux 5.14."""
    if os.geteuid() == 0:  # exempt; and XFS keeps its default limits as root's
        return None
    fd = os.dup(place) if isinstance(place, int) else os.open(place, os.O_PATH | os.O_CLOEXEC)
    try:
        answer = ctypes.create_string_buffer(_QUOTA.size)
        if libc.syscall(NATIVE["quotactl_fd"], fd, ctypes.c_uint(_GET_USER_QUOTA), os.geteuid(), answer):
            return None
    finally:
        os.close(fd)
    limit_kib, _, used_bytes = _QUOTA.unpack(answer.raw)
    return max(0, limit_kib * 1024 - used_bytes) if limit_kib else None
