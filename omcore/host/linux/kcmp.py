"""Uses kcmp(2) to test whether two tasks share a kernel resource."""

from __future__ import annotations

import ctypes
import os

from omcore.common.libc import libc

VM, FILES, FS = 1, 2, 3
_FILE, _EPOLL_TFD = 0, 7
_KCMP = {"x86_64": 312, "aarch64": 272}.get(os.uname().machine, 0)


def shared(one: int, other: int, what: int) -> bool | None:
    """Return whether two tasks share memory, descriptor table or working directory; None if kcmp() fails."""
    order = libc.syscall(_KCMP, one, other, what, 0, 0) if _KCMP else -1
    return None if order < 0 else order == 0


def same_file(one: int, fd: int, other: int, its: int) -> bool:
    """Return whether two descriptors are known to be one open file."""
    return bool(_KCMP) and libc.syscall(_KCMP, one, other, _FILE, ctypes.c_ulong(fd), ctypes.c_ulong(its)) == 0


def is_watched(pid: int, fd: int, epoll: int, number: int) -> bool:
    """Return whether `fd` is the open file that was added to an epoll set as descriptor `number`."""
    slot = (ctypes.c_uint32 * 3)(epoll, number, 0)
    return not _KCMP or libc.syscall(_KCMP, pid, pid, _EPOLL_TFD, fd, ctypes.byref(slot)) == 0
