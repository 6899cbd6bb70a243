"""Uses kcmp(2) to test whether two tasks share a kernel resource."""

from __future__ import annotations

import ctypes
import errno

from omcore.common.libc import libc
from omcore.host.linux.call_numbers import NATIVE, NO_SUCH_CALL

VM, FILES, FS = 1, 2, 3
_FILE, _EPOLL_TFD = 0, 7
_KCMP = NATIVE.get("kcmp", NO_SUCH_CALL)


def _compare(one: int, other: int, what: int, first: int = 0, second: int = 0) -> int:
    """Call kcmp(2): 0 for equal, 1 for less, 2 for greater, -1 for an error."""
    return int(libc.syscall(_KCMP, one, other, what, ctypes.c_ulong(first), ctypes.c_ulong(second)))


def shared(one: int, other: int, what: int) -> bool | None:
    """Return whether two tasks share memory, descriptor table or working directory; None if kcmp() fails."""
    order = _compare(one, other, what)
    return None if order < 0 else order == 0


def same_file(one: int, fd: int, other: int, its: int, *, if_unavailable: bool = False) -> bool:
    """Return whether two descriptors are one open file; `if_unavailable` where kcmp() is missing or forbidden."""
    order = _compare(one, other, _FILE, fd, its)
    return if_unavailable if order < 0 and ctypes.get_errno() in (errno.ENOSYS, errno.EPERM) else order == 0


def order_of_files(one: int, fd: int, other: int, its: int) -> int:
    """Compare the open files behind two descriptors: 0 for the same, else -1 or 1 by the kernel's own order."""
    return {0: 0, 1: -1}.get(_compare(one, other, _FILE, fd, its), 1)


def is_watched(pid: int, fd: int, epoll: int, number: int, twin: int = 0) -> bool:
    """Return whether `fd` is the open file that was added to an epoll set as descriptor `number`.

    `twin` chooses among several entries with that number.  On an unknown architecture the answer is True.
    """
    slot = (ctypes.c_uint32 * 3)(epoll, number, twin)
    return _KCMP < 0 or _compare(pid, pid, _EPOLL_TFD, fd, ctypes.addressof(slot)) == 0
