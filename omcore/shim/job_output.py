"""One output stream of a job inside its pod, from the pipe or pty to the acknowledgement of its home."""

from __future__ import annotations

import fcntl
import os
import termios

from omcore.protocol.frames import BULK, MAX_DATA, PIPE_WINDOW, STREAMS, WINDOW
from omcore.shim.spool import Spool


class Stream:
    """One output stream: acknowledged up to offset `base`, sent to the engine up to `sent`, buffered in `kept`.

    What does not fit there waits in `spool`.
    """

    def __init__(self, name: str, fd: int) -> None:
        self.name = name
        self.number = STREAMS.index(name)
        self.fd = fd  # our reading end; -1: at its end
        self.window = WINDOW if name == "tty" else PIPE_WINDOW
        self.base = 0
        self.kept = bytearray()
        self.sent = 0
        self.held_from: int | None = None  # the offset from which output must not be sent yet
        self.eof_sent = False
        self.spool: Spool | None = None
        self.spills = False  # further output goes to the spool
        self.full_since = 0.0  # without an acknowledgement; 0: it is not full
        self._omitted: list[bytes] = []

    @property
    def made(self) -> int:
        """The stream offset after the last byte of output that was read from the job."""
        return self.buffered + len(self.spool or ())

    @property
    def buffered(self) -> int:
        """The stream offset after the last byte in `kept`."""
        return self.base + len(self.kept)

    @property
    def full(self) -> bool:
        """Whether the buffer of unacknowledged output is full, so that the job's writes must wait."""
        return not self.spills and (len(self.kept) >= self.window or bool(self.spool))

    def append(self, data: bytes) -> None:
        """Add to the end of the output."""
        if self.spool is not None and (self.spills or self.spool):
            self.spool.append(data)
        else:
            self.kept += data

    def refill(self) -> None:
        """Move spooled output into the buffer, as far as that has room.  Raises OSError."""
        if self.spool and len(self.kept) < self.window:
            self.kept += self.spool.take(self.window - len(self.kept))

    def unread(self) -> int:
        """Return how much the job has written that was not read yet."""
        return int.from_bytes(fcntl.ioctl(self.fd, termios.FIONREAD, bytes(4)), "little") if self.fd >= 0 else 0

    def read(self, limit: int = 0) -> bool:
        """Read the job's output once, up to `limit` or the window; False if there is none now.  Closes at EOF."""
        limit = limit or self.window
        try:
            data = os.read(self.fd, MAX_DATA if self.spills else min(MAX_DATA, limit - len(self.kept)))
        except BlockingIOError:
            return False
        except OSError:  # EIO: the last slave end of the pty is closed
            data = b""
        if data:
            while self._omitted and self._omitted[0] in data:
                data = data.replace(self._omitted.pop(0), b"", 1)
            self.append(data)
            return True
        self.close()
        return False

    def read_for_piece(self) -> None:
        """As `read`, but only to the end of the piece that is sent next, so that no small one follows it."""
        self.read(min(self.window, len(self.kept) + BULK - (self.buffered - self.sent) % BULK))

    def omit(self, echo: bytes) -> None:
        """Leave out the next `echo` that comes after all output so far."""
        while self.fd >= 0 and len(self.kept) < 2 * self.window and self.read(2 * self.window):
            pass
        self._omitted.append(echo)

    def close(self) -> None:
        """Close the reading end of the stream."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1

    def acknowledge(self, offset: int) -> None:
        """Discard the buffered output before `offset`; an offset beyond what was sent is ignored."""
        if self.base < offset <= self.sent:
            del self.kept[: offset - self.base]
            self.base, self.spills, self.full_since = offset, False, 0.0
            self.refill()

    def rewind(self) -> None:
        """Resend from the first unacknowledged byte, for a newly connected engine."""
        self.sent = self.base
        self.eof_sent = False
