"""Keeps the kernel from releasing the robust mutexes of threads that die here and resume elsewhere.

When a thread exits or calls execve(), the kernel walks a list in its memory and marks each mutex that it holds as
"owner died".  In a shared file the thread's other copy would see that mark.  An empty list prevents it.
"""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Iterable
from typing import Annotated

import msgspec

from omcore.common.libc import libc
from omcore.host.linux.call_numbers import NATIVE
from omcore.host.linux.syscalls import transfer_memory

HEAD = struct.Struct("QqQ")
"""struct robust_list_head: the first entry, the offset of a futex in its entry, and the entry that is being changed."""
_FIRST_AT, _PENDING_AT = 0, 16
_GET_ROBUST_LIST = NATIVE.get("get_robust_list")


_Word = Annotated[int, msgspec.Meta(ge=0)]


class RobustList(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The address of a thread's `HEAD`, and the two entries that it names.  relay.img stores this."""

    thread: _Word
    head: _Word
    first: _Word
    pending: _Word


def in_use(threads: Iterable[int]) -> list[RobustList]:
    """Return the list of each stopped thread that holds or is acquiring a robust mutex."""
    rows = []
    for thread in threads if _GET_ROBUST_LIST else ():
        head, size = ctypes.c_size_t(), ctypes.c_size_t()
        if libc.syscall(_GET_ROBUST_LIST, thread, ctypes.byref(head), ctypes.byref(size)) or not head.value:
            continue
        data = ctypes.create_string_buffer(HEAD.size)
        if transfer_memory("process_vm_readv", thread, head.value, data):
            first, _, pending = HEAD.unpack(data.raw)
            if first != head.value or pending:
                rows.append(RobustList(thread, head.value, first, pending))
    return rows


def empty(rows: list[RobustList]) -> None:
    """Empty these threads' robust mutex lists; the threads must not run before `refill`."""
    refill([msgspec.structs.replace(row, first=row.head, pending=0) for row in rows])


def refill(rows: list[RobustList]) -> None:
    """Restore the robust mutex lists that `in_use` found, skipping threads that have exited."""
    for row in rows:
        for at, value in ((_FIRST_AT, row.first), (_PENDING_AT, row.pending)):
            transfer_memory(
                "process_vm_writev", row.thread, row.head + at, ctypes.create_string_buffer(struct.pack("Q", value), 8)
            )
