"""Finds the descriptors behind the locks that a view reports.

A view knows neither descriptors, nor whether a lock of fcntl() belongs to a process or to an open file.  But a test of
the byte `PROBE` makes it tell its number for an open file, and the owner that this file's own locks have.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator, Sequence

import msgspec

from omcore.capture import pod_processes
from omcore.capture.kinds.descriptors.home_locks import FLOCK, OFD, POSIX, HomeLock
from omcore.host.linux import procfs, range_locks
from omcore.shim.view_calls import PROBE, HeldLock, owner_mark

_NO_END = (1 << 63) - 1


class HomeDescriptor(msgspec.Struct, frozen=True):
    """A descriptor of one of home's files."""

    pid: int
    fd: int
    access: int
    handle: int
    mark: int


def place(held: Sequence[HeldLock], pids: list[int]) -> tuple[list[HomeLock], list[HeldLock]]:
    """Return the locks that these stopped processes have through descriptors, and the others; raises OSError."""
    opened = list(_open_files(pids, {one.inode for one in held})) if held else []
    found = [(one, locks_of(one, opened)) for one in held]
    return [lock for _, locks in found for lock in locks], [one for one, locks in found if not locks]


def locks_of(held: HeldLock, opened: list[HomeDescriptor]) -> list[HomeLock]:
    """Return a lock once for each descriptor that would show it on a local disk."""
    users = [one for one in opened if one.handle in held.handles]
    style = FLOCK if held.flock else OFD if any(one.mark == owner_mark(held.owner) for one in users) else POSIX
    if style == POSIX:
        unfit = os.O_RDONLY if held.exclusive else os.O_WRONLY
        users = sorted((one for one in users if one.pid == held.pid and one.access != unfit), key=lambda one: one.fd)
        users = [one for one in users if one.handle == users[0].handle]
    kind = fcntl.F_WRLCK if held.exclusive else fcntl.F_RDLCK
    length = 0 if held.end == _NO_END else held.end - held.start + 1
    return [HomeLock(style, kind, one.pid, one.fd, held.start, length) for one in users]


def _open_files(pids: list[int], inodes: set[int]) -> Iterator[HomeDescriptor]:
    for pid, fd, link in procfs.descriptors(pids):
        if not link.startswith("/") or (flags := int((info := procfs.fdinfo(pid, fd))["flags"], 8)) & os.O_PATH:
            continue
        if int(info.get("ino") or os.stat(f"/proc/{pid}/fd/{fd}").st_ino) not in inodes:  # fdinfo has it since 5.14
            continue
        if (ours := pod_processes.borrow(pid, fd)) < 0:
            continue
        try:
            kind, start, length = range_locks.in_the_way(ours, (fcntl.F_WRLCK, PROBE, 1))
        finally:
            os.close(ours)
        if kind != fcntl.F_UNLCK and length and start + length <= PROBE:  # a real lock would cover the byte
            yield HomeDescriptor(pid, fd, flags & os.O_ACCMODE, start, start + length - 1)
