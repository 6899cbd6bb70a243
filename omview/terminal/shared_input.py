"""Reads the caller's standard input for a job, and takes out of it only what the job has read.

See `omcore/shim/inherited/shared_input.py` for the job's side.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import select
import socket
import stat
import sys
import termios
from collections.abc import Callable

from omcore.host.linux import syscalls
from omcore.host.linux.polling import events
from omcore.protocol.frames import BULK
from omview.terminal.courier import USUAL_PIPE, splice, widen

WIDE_PIPE = 512 << 10
"""The size for the pipe of a job that reads much: one piece is on its way while the job reads the other.  No more,
since all pipes of a user have one quota."""


def follow(fd: int, earlier: int, position: int) -> None:
    """Move the caller's file from the job's `earlier` position to its present one.  Raises OSError.

    A caller that has read on by itself is not set back, or its loop would repeat those lines.
    """
    own = os.lseek(fd, 0, os.SEEK_CUR)
    if own == earlier or position > own or position < earlier:
        os.lseek(fd, position, os.SEEK_SET)


class SharedFile:
    """A file whose byte `start` is the first of the job's input.  The methods raise OSError."""

    def __init__(self, start: int) -> None:
        self.start = self._told = start

    def peek(self, offset: int) -> bytes | None:
        """Return the job's input from `offset` on; b"" at its end."""
        return os.pread(0, BULK, self.start + offset)

    def take_until(self, position: int) -> None:
        """Leave the file at the position that the job has.  The caller may have read on since the same report."""
        if position != self._told:
            follow(0, self._told, position)
            self._told = position

    def close(self) -> None:
        """Do nothing."""


class SharedPipe:
    """A pipe or a socket.  `changed` is called when it has got more, or has ended.  The methods raise OSError."""

    start = 0

    def __init__(self, changed: Callable[[], None]) -> None:
        self._taken = 0
        self._nowhere = os.open(os.devnull, os.O_WRONLY)
        self._socket = socket.socket(fileno=os.dup(0)) if stat.S_ISSOCK(os.fstat(0).st_mode) else None
        self._changes = select.epoll()  # it stays readable while the job reads nothing, so only edges count
        self._changes.register(0, select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET)

        def hear() -> None:
            self._changes.poll(0)
            changed()

        asyncio.get_running_loop().add_reader(self._changes, hear)

    def peek(self, offset: int) -> bytes | None:
        """Return the job's input from `offset` on; b"" at its end, and None if the pipe does not show that yet."""
        has_ended = events(0, select.POLLRDHUP) & (select.POLLHUP | select.POLLRDHUP)
        sent, unread = offset - self._taken, int.from_bytes(fcntl.ioctl(0, termios.FIONREAD, bytes(4)), sys.byteorder)
        if sent and unread <= sent:
            return b"" if has_ended else None
        if sent >= BULK and (sent >= WIDE_PIPE or unread - sent < BULK):  # it has enough until more has gathered
            return None
        try:
            if self._socket is None:
                return self._copy_after(sent)
            data = self._socket.recv(sent + BULK, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return None
        return data[sent:] or (None if data else b"")

    def _copy_after(self, sent: int) -> bytes | None:
        """Peek at a pipe.  What was `sent` already is skipped within the kernel."""
        reader, writer = os.pipe()
        try:
            widen(writer, fcntl.fcntl(0, fcntl.F_GETPIPE_SZ))
            if (count := syscalls.tee(0, writer, sent + BULK)) <= sent:
                return None if count else b""
            self._discard(reader, sent)
            return os.read(reader, count - sent)
        finally:
            os.close(reader)
            os.close(writer)

    def _discard(self, pipe: int, count: int) -> None:
        while count > 0:
            count -= splice(pipe, self._nowhere, count) or count

    def take_until(self, position: int) -> None:
        """Remove what the job has read.  A job that is restarted reads some of that again, from its home."""
        count, self._taken = position - self._taken, max(self._taken, position)
        if count >= USUAL_PIPE // 2 and not self._socket:
            widen(0, WIDE_PIPE)
        with contextlib.suppress(BlockingIOError):  # another reader was quicker
            if self._socket is None:
                self._discard(0, count)
            while self._socket and count > 0:
                count -= len(self._socket.recv(count, socket.MSG_DONTWAIT)) or count

    def close(self) -> None:
        """Stop watching the pipe."""
        asyncio.get_running_loop().remove_reader(self._changes)
        self._changes.close()
        os.close(self._nowhere)
        if self._socket:
            self._socket.close()
