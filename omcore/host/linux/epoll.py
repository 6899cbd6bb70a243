"""Reads and changes an epoll set that another process has made."""

from __future__ import annotations

import ctypes
import os
import struct

import msgspec

from omcore.common.libc import libc
from omcore.host.linux import kcmp, procfs

LINK = "anon_inode:[eventpoll]"
ADD, DELETE, MODIFY = 1, 2, 3
ERROR, EXCLUSIVE, ONE_SHOT, EDGE = 0x8, 1 << 28, 1 << 30, 1 << 31

_MACHINE = os.uname().machine
_EVENT = struct.Struct("=IQ" if _MACHINE == "x86_64" else "IQ")  # packed only there


class EpollEntry(msgspec.Struct, eq=False):
    """An epoll entry.  The kernel identifies it by its open file and by `number`, the descriptor it was added under.

    `twin` counts the entries before it that have the same number.  `fd` is where the process has the file now.
    """

    number: int
    events: int
    data: int
    twin: int = 0
    fd: int = -1

    @property
    def spent(self) -> bool:
        """Whether this is a one-shot epoll entry that has fired; all other entries have EPOLLERR set."""
        return not self.events & ERROR


def entries(pid: int, epoll: int) -> list[EpollEntry]:
    """List a stopped process's epoll entries; `fd` is -1 if the process has closed the file.  Raises OSError."""
    found = []
    seen: dict[int, int] = {}
    for line in procfs.read(pid, f"fdinfo/{epoll}").splitlines():
        if line.startswith(b"tfd:"):
            words = line.split()
            number = int(words[1])
            seen[number] = seen.get(number, -1) + 1
            found.append(EpollEntry(number, int(words[3], 16), int(words[5], 16), seen[number]))
    others: list[int] = []
    for entry in found:
        if _watches(pid, epoll, entry, entry.number):
            entry.fd = entry.number
        else:
            others = others or sorted(map(int, os.listdir(f"/proc/{pid}/fd")))
            entry.fd = next((fd for fd in others if _watches(pid, epoll, entry, fd)), -1)
    return found


def _watches(pid: int, epoll: int, entry: EpollEntry, fd: int) -> bool:
    return kcmp.is_watched(pid, fd, epoll, entry.number, entry.twin)


def control(epoll: int, operation: int, fd: int, events: int, data: int) -> None:
    """Call epoll_ctl(2) with all 64 bits of the data; raises OSError."""
    if libc.epoll_ctl(epoll, operation, fd, _EVENT.pack(events, data)) < 0:
        raise OSError(error := ctypes.get_errno(), f"epoll_ctl: {os.strerror(error)}")


def take(epoll: int, most: int) -> set[int]:
    """Consume the pending events of an epoll set and return their data fields; raises OSError."""
    room = ctypes.create_string_buffer(_EVENT.size * most)
    if (count := libc.epoll_wait(epoll, room, most, 0)) < 0:
        raise OSError(error := ctypes.get_errno(), f"epoll_wait: {os.strerror(error)}")
    return {data for _, data in _EVENT.iter_unpack(room.raw[: count * _EVENT.size])}
