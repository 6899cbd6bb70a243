"""Carries empty System V message queues where CRIU does not: for an ordinary user's job, and in an adoption."""

from __future__ import annotations

import ctypes
import os
import struct

from omcore.capture.kinds.memory import segment_numbers
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.common.libc import checked, libc
from omcore.host.linux import procfs

_SET, _STAT = 1, 2
_SIZE, _CAPACITY = 120, struct.Struct("88xQ")  # struct msqid_ds of all 64-bit machines, and its msg_qbytes


class Queue(Row):
    """An empty System V message queue."""

    key: int
    id: Unsigned
    mode: Unsigned
    capacity: Unsigned  # in bytes; 0: not known


ENTRY = RelayEntry("queues", list[Queue])


def table() -> list[dict[str, int]]:
    """Return the queues of our IPC namespace, by the headings of /proc/sysvipc/msg."""
    if not os.path.exists("/proc/sysvipc/msg"):  # a kernel without System V IPC
        return []
    names, *rows = map(str.split, procfs.read("sysvipc", "msg").decode().splitlines())
    return [
        {name: int(word, 8 if name == "perms" else 10) for name, word in zip(names, row, strict=True)} for row in rows
    ]


def filled() -> int:
    """Count the queues that hold a message."""
    return sum(1 for queue in table() if queue["qnum"])


def describe(found: list[dict[str, int]]) -> list[Queue]:
    """Return the rows of relay.img for these queues of `table`; raises ValueError if one holds a message."""
    if any(queue["qnum"] for queue in found):
        raise ValueError("it has just put a message into a System V queue")
    return [Queue(one["key"], one["msqid"], one["perms"] & 0o777, _capacity(one["msqid"])) for one in found]


def _capacity(number: int) -> int:
    """Return 0 if that cannot be read."""
    libc.msgctl(number, _STAT, state := ctypes.create_string_buffer(_SIZE))
    return int(_CAPACITY.unpack_from(state)[0])


def give(rows: list[Queue]) -> None:
    """Make the queues with their keys and IDs; raises OSError."""
    segment_numbers.make([(queue.key, queue.id, 0, queue.mode & 0o777) for queue in rows], queues=True)
    for queue in rows:
        if 0 < queue.capacity < 1 << 63 and _capacity(queue.id) not in (0, queue.capacity):
            libc.msgctl(queue.id, _STAT, state := ctypes.create_string_buffer(_SIZE))
            struct.pack_into("Q", state, _CAPACITY.size - 8, queue.capacity)
            checked(libc.msgctl(queue.id, _SET, state), "the capacity of a System V queue")
