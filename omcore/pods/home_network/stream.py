"""A stream socket on the event loop that copies as little as it can: every byte of a job's traffic passes here."""

from __future__ import annotations

import asyncio
import fcntl
import mmap
import socket
import sys
import termios
from collections.abc import Callable


def buffer(size: int) -> memoryview:
    """Return a buffer that takes memory only where it is written."""
    return memoryview(mmap.mmap(-1, size, mmap.MAP_PRIVATE))


class Stream:
    """A buffered socket.  `take` returns how many bytes it consumed, and must leave less than half of `room`."""

    def __init__(
        self,
        sock: socket.socket,
        room: int,
        take: Callable[[memoryview], int],
        lost: Callable[[], None],
        drained: Callable[[], None] = lambda: None,
    ) -> None:
        sock.setblocking(False)
        self._sock, self._loop = sock, asyncio.get_running_loop()
        self._take, self._lost, self._drained = take, lost, drained
        self._room = buffer(room)
        self._start = self._end = 0
        self._reading = self.closed = False
        self.unsent = bytearray()

    def read(self, wanted: bool) -> None:
        """Start or stop reading."""
        if wanted != self._reading and not self.closed:
            self._reading = wanted
            if wanted:
                self._loop.add_reader(self._sock, self._readable)
            else:
                self._loop.remove_reader(self._sock)

    def unread(self) -> int:
        """Return the number of received bytes that are not consumed yet, including those in the kernel."""
        waiting = b"" if self.closed else fcntl.ioctl(self._sock, termios.FIONREAD, bytes(4))
        return self._end - self._start + int.from_bytes(waiting, sys.byteorder)

    def write(self, data: bytes | memoryview) -> None:
        """Send data without blocking, and buffer what the socket does not accept."""
        if self.closed:
            return
        sent = 0 if self.unsent else self._send(data)
        if sent < len(data):
            if not self.unsent:
                self._loop.add_writer(self._sock, self._writable)
            self.unsent += data[sent:]

    def close(self) -> None:
        """Close the socket; `lost` is called soon, once."""
        if not self.closed:
            self.read(False)
            self.closed = True
            self._loop.remove_writer(self._sock)
            self._sock.close()
            self._loop.call_soon(self._lost)

    def _send(self, data: bytes | bytearray | memoryview) -> int:
        try:
            return self._sock.send(data)
        except BlockingIOError:
            return 0
        except OSError:
            self.close()
            return len(data)

    def _writable(self) -> None:
        del self.unsent[: self._send(self.unsent)]
        if not self.unsent and not self.closed:
            self._loop.remove_writer(self._sock)
            self._drained()

    def _readable(self) -> None:
        room = self._room
        try:
            count = self._sock.recv_into(room[self._end :])
        except BlockingIOError:
            return
        except OSError:
            count = 0
        if not count:
            self.close()
            return
        self._end += count
        self._start += self._take(room[self._start : self._end])
        left = self._end - self._start
        if not left or self._start > len(room) // 2:
            room[:left] = room[self._start : self._end]
            self._start, self._end = 0, left
