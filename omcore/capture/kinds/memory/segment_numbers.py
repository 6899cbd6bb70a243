"""Creates System V segments or queues with given IDs, in an IPC namespace that has had none.

Before Linux 5.16 a pod may not ask for an ID.  But the kernel hands them out in order: it walks through its table, and
counts the rounds in the high bits.  So segments are created and removed until the wanted ID comes up.
"""

from __future__ import annotations

import ctypes
import errno

from omcore.common.libc import checked, libc

NEXT_ID, _NEXT_QUEUE = "/proc/sys/kernel/shm_next_id", "/proc/sys/kernel/msg_next_id"
_CREATE, _EXCLUSIVE, _PRIVATE, _REMOVE = 0o1000, 0o2000, 0, 0
_ROUND = 1 << 15


def make(segments: list[tuple[int, int, int, int]], queues: bool = False) -> None:
    """Create each segment or queue, given as key, ID, size and mode; raises OSError."""
    what, control = ("System V queue", libc.msgctl) if queues else ("System V memory", libc.shmctl)

    def create(key: int, size: int, mode: int) -> int:
        flags = _CREATE | _EXCLUSIVE | mode
        made = libc.msgget(int(key), flags) if queues else libc.shmget(int(key), ctypes.c_size_t(size), flags)
        return checked(made, what)

    def remove(numbers: list[int]) -> None:
        while numbers:
            control(numbers.pop(), _REMOVE, None)

    fillers: list[int] = []  # the kernel ends a round early if the table is mostly empty
    taken: set[int] = set()
    got = -1
    try:
        for key, number, size, mode in sorted(segments, key=lambda segment: segment[1]):
            first = number - number % _ROUND  # of its round
            if not _ask_for(number, _NEXT_QUEUE if queues else NEXT_ID):
                if got < first:
                    remove(fillers)
                while got < first and (got := create(key, size, mode)) != number:
                    remove([got])
                fillers += (create(_PRIVATE, 1, 0o600) for one in range(got + 1, number) if one - first not in taken)
            if got != number and (got := create(key, size, mode)) != number:
                raise OSError(errno.EEXIST, f"{what} {number} cannot get its number again")
            taken.add(number - first)
    finally:
        remove(fillers)


def _ask_for(number: int, setting: str) -> bool:
    try:
        with open(setting, "w", encoding="ascii") as file:
            file.write(str(number))
    except PermissionError:
        return False
    return True
