"""A job's standard input inside its pod: what has come from its home, and the pipe or pty that takes it."""

from __future__ import annotations

import os
import select

from omcore.capture.pod_terminal import Pty
from omcore.host.linux.polling import events
from omcore.protocol.frames import MAX_DATA, PIPE_WINDOW

MOST_QUEUED = 4 * PIPE_WINDOW
"""The limit on queued input: two windows in flight from home, plus as much from a saved job's image.  Dropped input is
resent only a second later."""


class Input:
    """A job's standard input.  `taken` counts bytes handed to pipe or pty; the rest waits in `queue`."""

    def __init__(self, fd: int, is_pty: bool) -> None:
        self.fd = fd  # our writing end; -1: closed
        self.is_pty = is_pty
        self.taken = 0
        self.queue = bytearray()
        self.eof_at = -1
        self.shared = False  # with the job of which this one is a part: see `input_demand.py`
        self.wanted = (0, 0)
        self.refused = False  # the job has closed its end
        self.unread = b""  # pulled back: to be re-sent before anything else
        # a name for the pipe that keeps neither end open: what is unread can be pulled back after the end, too
        self.handle = os.open(f"/proc/self/fd/{fd}", os.O_PATH | os.O_CLOEXEC)

    @property
    def received(self) -> int:
        """The offset of the next expected input byte."""
        return self.taken + len(self.queue)

    @property
    def awaited(self) -> int:
        """The poll() event for which `serve` waits: room for queued input, or else the close of the job's end."""
        return select.POLLOUT if self.queue else 0 if self.is_pty or self.refused else select.POLLERR

    def serve(self) -> None:
        """Write queued input, or note that the job has closed its end."""
        if self.queue:
            self.write()
        elif not self.is_pty and events(self.fd) & select.POLLERR:
            self.refused = True

    def accept(self, offset: int, data: bytes) -> None:
        """Queue input for the job, dropping bytes already received, data after a gap, and any beyond `MOST_QUEUED`."""
        skip = self.received - offset
        if 0 <= skip < len(data):
            self.queue += data[skip : skip + max(0, MOST_QUEUED - len(self.queue))]

    def write(self) -> bool:
        """Write queued input to the job; return whether `taken` advanced.  Input without a reader is discarded."""
        before = self.taken
        try:
            with memoryview(self.queue) as view:
                count = os.write(self.fd, view[:MAX_DATA]) if self.fd >= 0 else len(view)
        except BlockingIOError:
            return False
        except OSError:  # EPIPE: the job closed its stdin
            count, self.refused = len(self.queue), not self.is_pty
        del self.queue[:count]
        self.taken += count
        self.finish()
        return self.taken != before

    def end(self, offset: int) -> None:
        """End the input at `offset`; only the first call counts."""
        if self.eof_at < 0 and offset >= self.received:
            self.eof_at = offset
            self.finish()

    def finish(self) -> None:
        """Close the job's input pipe once all input is written; a pty cannot be half-closed, and stays open."""
        if self.taken == self.eof_at and not self.is_pty and self.fd >= 0:
            os.close(self.fd)
            self.fd = -1

    def pull_back(self, pty: Pty | None) -> None:
        """Read the unread input back out of the stopped job's pipe or pty, so that it can be saved."""
        if self.is_pty and pty:
            self.unread = pty.pull_back()
            return
        reader = os.open(f"/proc/self/fd/{self.handle}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        data = bytearray()
        try:
            while piece := os.read(reader, 1 << 20):
                data += piece
        except BlockingIOError:
            pass
        finally:
            os.close(reader)
        self.unread = bytes(data)

    def push_back(self, pty: Pty | None) -> None:
        """Write the input from `pull_back` to the job again; what does not fit goes to the head of the queue."""
        data, self.unread = self.unread, b""
        if self.is_pty and pty:
            pty.push_back(data)
        elif data:
            try:
                writer = os.open(f"/proc/self/fd/{self.handle}", os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            except OSError:
                return  # no reader is left
            try:
                count = os.write(writer, data)
            except BlockingIOError:
                count = 0
            finally:
                os.close(writer)
            self.queue[:0] = data[count:]
            self.taken -= len(data) - count
        self.finish()

    def close(self) -> None:
        """Close the pipe.  A pty is closed with its output."""
        if self.fd >= 0 and not self.is_pty:
            os.close(self.fd)
        os.close(self.handle)
