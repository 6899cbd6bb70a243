"""Keeps the kernel from releasing the robust mutexes of threads that die here and resume elsewhere.

When a thread exits or calls execve(), the kernel walks a list in its memory and marks each mutex that it holds as
"owner died".  In a shared file the thread's other copy would see that mark.  An empty list prevents it.
"""

from __future__ import annotations

import ctypes
import struct

from omcore.common.libc import libc
from omcore.host.linux.call_numbers import NATIVE
from omcore.host.linux.syscalls import transfer_memory

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

HEAD = struct.Struct("QqQ")
"""struct robust_list_head: the first entry, the offset of a futex in its entry, and the entry that is being changed."""
SAVED = 4
_FIRST_AT, _PENDING_AT = 0, 16
_GET_ROBUST_LIST = NATIVE.get("get_robust_list")


def in_use(threads: Iterable[int]) -> list[list[int]]:
    """Return [thread, head, first, pending] for each stopped thread that holds or is acquiring a robust mutex."""
    rows = []
    for thread in threads if _GET_ROBUST_LIST else ():
        head, size = ctypes.c_size_t(), ctypes.c_size_t()
        if libc.syscall(_GET_ROBUST_LIST, thread, ctypes.byref(head), ctypes.byref(size)) or not head.value:
            continue
        data = ctypes.create_string_buffer(HEAD.size)
        if transfer_memory("process_vm_readv", thread, head.value, data):
            first, _, pending = HEAD.unpack(data.raw)
            if first != head.value or pending:
                rows.append([thread, head.value, first, pending])
    return rows


def empty(rows: list[list[int]]) -> None:
    """Empty these threads' robust mutex lists; the threads must not run before `refill`."""
    refill([[thread, head, head, 0] for thread, head, _, _ in rows])


def refill(rows: list[list[int]]) -> None:
    """Restore the robust mutex lists that `in_use` found, skipping threads that have exited."""
    for thread, head, first, pending in rows:
        for at, value in ((_FIRST_AT, first), (_PENDING_AT, pending)):
            transfer_memory(
                "process_vm_writev", thread, head + at, ctypes.create_string_buffer(struct.pack("Q", value), 8)
            )
