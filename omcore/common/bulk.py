"""Prepares a process and its sockets for long streams."""

import ctypes
import functools

from omcore.common.libc import libc

_SOL_SOCKET, _SO_SNDBUF = 1, 7
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
_HEAP_BYTES = 4 << 20


def make_room(sock: int, size: int) -> None:
    """Let a socket take `size` bytes in one write, as far as the system allows.  It usually takes 208 KiB."""
    libc.setsockopt(sock, _SOL_SOCKET, _SO_SNDBUF, ctypes.byref(ctypes.c_int(size)), 4)


@functools.cache
def keep_heap() -> None:
    """Have the C library keep some freed memory.  Else each piece gets fresh pages, which cost more than the copy."""
    if mallopt := getattr(libc, "mallopt", None):  # musl has none
        mallopt(_M_MMAP_THRESHOLD, _HEAP_BYTES // 2)
        mallopt(_M_TRIM_THRESHOLD, _HEAP_BYTES)
