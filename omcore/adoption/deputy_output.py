"""Where a deputy writes what its job prints: the terminal, pipes and files."""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import termios
import time

from omcore.host.linux.raw_terminal import RawTerminal

CHUNK = 65536
_LINE_S, _FULL_S = 0.05, 1.0
"""How long to wait for the rest of a partial line, and for space on a full disk."""


class Screen(RawTerminal):
    """The adopted program's terminal: in raw mode while keys are forwarded to the job, and restored otherwise."""

    def __init__(self, tty: tuple[int, ...]) -> None:
        super().__init__(keep_output=1 not in tty)
        self.keys = 0 in tty
        self.fd = next((fd for fd in (1, 2, 0) if fd in tty), -1)

    def leave(self) -> None:
        """Restore the terminal.  If the program had left it raw, switch to the canonical mode that a shell needs."""
        saved = self._saved
        if saved is not None and not saved[3] & termios.ICANON:
            saved[0] |= termios.ICRNL | termios.BRKINT | termios.IXON
            saved[1] |= termios.OPOST | termios.ONLCR
            saved[3] |= termios.ICANON | termios.ECHO | termios.ECHOE | termios.ISIG | termios.IEXTEN
        super().leave()

    def size(self) -> bytes:
        """Return the packed rows and columns of the terminal, or b"" if there is none."""
        if self.fd < 0:
            return b""
        try:
            return fcntl.ioctl(self.fd, termios.TIOCGWINSZ, bytes(8))[:4]
        except OSError:
            return b""


class Sink:
    """Buffers one output stream of the job and writes it to a descriptor.

    Others write into the same file between two of our writes, so a file gets whole lines where there are any.
    """

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.lines = stat.S_ISREG(os.fstat(fd).st_mode)
        self.not_before = 0.0
        self.queue = bytearray()
        self.received = 0
        self.broken = False

    @property
    def written(self) -> int:
        """The offset up to which the stream has been written."""
        return self.received - len(self.queue)

    def put(self, offset: int, data: bytes) -> None:
        """Queue output from `offset` on, skipping gaps and dropping bytes that were already received."""
        if offset > self.received:
            self.received = offset
        data = data[self.received - offset :]
        self.received += len(data)
        if not self.broken:
            self.queue += data
            if b"\n" in data:
                self.not_before = 0.0

    def write(self) -> bool:
        """Write one chunk of the queue; return False if the reader has gone."""
        whole = self.queue.rfind(b"\n", 0, CHUNK) + 1 if self.lines else 0
        try:
            count = os.write(self.fd, self.queue[: whole or CHUNK])
        except BlockingIOError:
            return True
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                self.not_before = time.monotonic() + _FULL_S
                return True
            self.broken = True
            self.queue.clear()
            return False
        del self.queue[:count]
        if whole and self.queue and b"\n" not in self.queue:
            self.not_before = time.monotonic() + _LINE_S
        return True
