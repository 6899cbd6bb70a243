"""Carries the bytes and the size of a named pipe that has only writers.

CRIU saves both through a reader.  Without one they still matter, because the next reader gets them.
"""

from __future__ import annotations

import fcntl
import os
import select
import stat
import termios

from omcore.capture.open_files import Duplicate
from omcore.capture.stored import FileRow, RelayEntry, Unsigned
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.polling import events

_AT_ONCE = os.O_NONBLOCK | os.O_CLOEXEC


class UnreadPipe(FileRow):
    """A named pipe without a reader."""

    size: Unsigned
    data: bytes


ENTRY = RelayEntry("unread_pipes", list[UnreadPipe])


def look(pids: list[int]) -> list[UnreadPipe]:
    """Return the named pipes that have no reader; raises OSError or ValueError."""
    rows = {}
    for pid, fd, link in procfs.descriptors(pids):
        if not link.startswith("/") or link.startswith("/proc/"):
            continue
        about = os.stat(path := f"/proc/{pid}/fd/{fd}")
        if not stat.S_ISFIFO(about.st_mode) or (pipe := (about.st_dev, about.st_ino)) in rows:
            continue
        with Duplicate(pid, fd) as file:
            if file >= 0 and _has_no_reader(file):
                size, count = fcntl.fcntl(file, fcntl.F_GETPIPE_SZ), _unread(file)
                rows[pipe] = UnreadPipe(pid, fd, size, _peek(path, size, count) if count else b"")
    return list(rows.values())


def give(rows: list[UnreadPipe]) -> None:
    """Resize and refill the restored job's named pipes that have no reader; raises OSError or ValueError."""
    for pipe in rows:
        with Duplicate(pipe.pid, pipe.fd) as file:
            if not _has_no_reader(file) or _unread(file):
                continue  # it is still the original's pipe, or another program's: the comparison decides
            if fcntl.fcntl(file, fcntl.F_GETPIPE_SZ) != pipe.size:
                fcntl.fcntl(file, fcntl.F_SETPIPE_SZ, min(pipe.size, 1 << 30))
            if pipe.data:
                with open(os.open(f"/proc/self/fd/{file}", os.O_RDWR | _AT_ONCE), "wb", buffering=0) as both:
                    if both.write(pipe.data) != len(pipe.data):
                        raise ValueError("the unread data does not fit into its named pipe")


def _has_no_reader(file: int) -> bool:
    return bool(events(file) & select.POLLERR)


def _unread(file: int) -> int:
    return int.from_bytes(fcntl.ioctl(file, termios.FIONREAD, bytes(4)), "little")


def _peek(path: str, size: int, count: int) -> bytes:
    """Read the contents of a pipe without consuming them."""
    out, into = os.pipe2(_AT_ONCE)
    try:
        fcntl.fcntl(into, fcntl.F_SETPIPE_SZ, size)
        with open(os.open(path, os.O_RDONLY | _AT_ONCE), "rb", buffering=0) as reader:
            syscalls.tee(reader.fileno(), into, count)
        if len(data := os.read(out, count)) != count:
            raise ValueError("its named pipe holds separate packets, or has just changed")
        return data
    finally:
        os.close(out)
        os.close(into)
