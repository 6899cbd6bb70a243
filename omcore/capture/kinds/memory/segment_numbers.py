"""Creates System V segments with given IDs, in an IPC namespace that has had none.

Before Linux 5.16 a pod may not ask for an ID.  But the kernel hands them out in order: it walks through its table, and
counts the rounds in the high bits.  So segments are created and removed until the wanted ID comes up.
"""

from __future__ import annotations

import ctypes
import errno

from omcore.common.libc import checked, libc

NEXT_ID = "/proc/sys/kernel/shm_next_id"
_CREATE, _EXCLUSIVE, _PRIVATE, _REMOVE = 0o1000, 0o2000, 0, 0
_ROUND = 1 << 15


def make(segments: list[tuple[int, int, int, int]]) -> None:
    """Create each segment, given as key, ID, size and mode; raises OSError."""
    fillers: list[int] = []  # the kernel ends a round early if the table is mostly empty
    taken: set[int] = set()
    got = -1
    try:
        for key, number, size, mode in sorted(segments, key=lambda segment: segment[1]):
            first = number - number % _ROUND  # of its round
            if not _ask_for(number):
                if got < first:
                    _remove(fillers)
                while got < first and (got := _create(key, size, mode)) != number:
                    _remove([got])
                fillers += (_create(_PRIVATE, 1, 0o600) for one in range(got + 1, number) if one - first not in taken)
            if got != number and (got := _create(key, size, mode)) != number:
                raise OSError(errno.EEXIST, f"System V memory {number} cannot get its number again")
            taken.add(number - first)
    finally:
        _remove(fillers)


def _ask_for(number: int) -> bool:
    try:
        with open(NEXT_ID, "w", encoding="ascii") as file:
            file.write(str(number))
    except PermissionError:
        return False
    return True


def _create(key: int, size: int, mode: int) -> int:
    return checked(libc.shmget(int(key), ctypes.c_size_t(size), _CREATE | _EXCLUSIVE | mode), "System V memory")


def _remove(numbers: list[int]) -> None:
    while numbers:
        libc.shmctl(numbers.pop(), _REMOVE, None)
