"""A standard input that the job shares with the caller of `omview run`, who must know how much of it the job has read.

What the job leaves stays for the next reader, as in a shell.  If it is a file, the job can also seek in it.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import termios
from collections.abc import Callable

from omcore.capture.pod_terminal import Pty
from omcore.capture.saved_streams import SavedFileInput, SavedInput
from omcore.protocol import pieces
from omcore.protocol.frames import BULK, MAX_DATA
from omcore.shim.inherited.repetition import NEVER, Repetition
from omcore.shim.job_input import Input

_LOOK_S, _LOOK_MOST_S = 0.001, 0.25
_BEHIND_BYTES = 192 << 10  # a full pipe, and what a shell or the C library reads ahead and gives back
_AHEAD_BYTES = 1 << 20  # further than this, asking is quicker than reading through


class CountedInput(Input):
    """A pipe that stands for the caller's pipe.  `confirmed` is the position that the job's home knows."""

    _reports_progress = True  # the caller's pipe gives more only when what the job has read is taken out

    def __init__(self, fd: int, confirmed: int = 0) -> None:
        super().__init__(fd, is_pty=False)
        self.confirmed = confirmed
        # With its last descriptor a pipe loses its content, which would then count as read.
        self._reader = os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        self._report, self._reported = Repetition(), confirmed
        self._seen, self._seen_at = (-1, -1), 0.0

    def _unread(self) -> int:
        return int.from_bytes(fcntl.ioctl(self._reader, termios.FIONREAD, bytes(4)), "little")

    @property
    def position(self) -> int:
        """Where the job reads next."""
        return self.taken - self._unread()

    def report_now(self) -> None:
        """Have the next `look` send the position, even if an earlier one is not confirmed yet."""
        if self.position != self._reported:
            self._reported = self.position
            self._report.hurry()

    def look(self, now: float, ended: bool, send: Callable[[bytes], None]) -> float:
        """Send what is due, and return when to look again."""
        is_worth_it = not self.queue or self.position - self._reported >= BULK - MAX_DATA
        if ended or (self._reports_progress and self._reported == self.confirmed and is_worth_it):
            self.report_now()
        due = NEVER
        if self._reported != self.confirmed:
            due = self._report.send_if_due(now, lambda: send(pieces.pack(pieces.INPUT_AT, self._reported)))
        return due if ended else min(due, self._next_count(now, self._reported))

    def _next_count(self, now: float, position: int) -> float:
        """Return when to count again.  The kernel tells when a pipe has room, but not when it gets empty."""
        if (position, self.taken) != self._seen:
            self._seen, self._seen_at = (position, self.taken), now
        if not self._reports_progress or position == self.taken or self.eof_at >= 0 or self.queue:
            return NEVER
        return now + min(max(_LOOK_S, (now - self._seen_at) / 4), _LOOK_MOST_S)

    def answered(self, subject: int, offset: int, flag: int, data: bytes) -> None:
        """Handle a piece from the job's home."""
        if subject == pieces.INPUT_AT:
            self.confirmed = offset

    def owes(self) -> bool:
        """Return whether the job's home has yet to learn how much the job has read."""
        return self.position != self.confirmed

    def save(self) -> SavedInput:
        """Return what `load` needs beside the state of any input."""
        return SavedInput(self.confirmed)

    def close(self) -> None:
        super().close()
        os.close(self._reader)


class FileInput(CountedInput):
    """A pipe that stands for the caller's file, from its byte `start` on.

    The file comes as any input does, until the job seeks far.  From then on it `asks` for each part.
    """

    _reports_progress = False

    def __init__(self, fd: int, start: int, size: int) -> None:
        super().__init__(fd, start)
        self._start, self._size = start, size
        self._at = self._known_from = start  # the next byte for the pipe; the first of `_known`
        self._known = bytearray()
        self._asks = False
        self._ends_at = -1  # by the last answer
        self._question = Repetition()
        self.is_cut_off = False

    @property
    def position(self) -> int:
        return self._at - self._unread()

    @property
    def _known_to(self) -> int:
        return self._known_from + len(self._known)

    @property
    def size(self) -> int:
        """The file's size at the job's start, unless more of it has come since."""
        return max(self._size, self._known_to)

    @property
    def _has_next(self) -> bool:
        return self._known_from <= self._at < self._known_to

    @property
    def awaited(self) -> int:
        return select.POLLOUT if self._has_next or (self.queue and not self._asks) else 0

    def serve(self) -> None:
        self.write()

    def write(self) -> bool:
        before = self.taken
        while not self._asks and self.queue and not self._has_next:
            self._known += (data := self.queue[:MAX_DATA])
            del self.queue[:MAX_DATA]
            self.taken += len(data)
        if self._has_next and self.fd >= 0:
            first = self._at - self._known_from
            try:
                self._at += os.write(self.fd, self._known[first : first + MAX_DATA])
            except BlockingIOError:
                return self.taken != before
        if (old := min(self._at, self._known_to) - _BEHIND_BYTES - self._known_from) > 0:
            del self._known[:old]
            self._known_from += old
        self.finish()
        return self.taken != before

    def finish(self) -> None:
        over = self.is_cut_off or self._at == self._ends_at if self._asks else self.taken == self.eof_at
        if over and not self._has_next and self.fd >= 0:
            os.close(self.fd)
            self.fd = -1

    def seek(self, position: int) -> None:
        """Let the job's next read begin at this byte of the file."""
        if position != self.position:
            self._continue_at(position)
            self.write()

    def _continue_at(self, position: int) -> None:
        self._empty_pipe()
        if self.fd < 0:
            self.fd = os.open(f"/proc/self/fd/{self.handle}", os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        is_far = position > self._start + self.received + _AHEAD_BYTES and self.eof_at < 0
        self._at, self._ends_at = position, -1
        self._asks |= position < self._known_from or is_far
        self._question.hurry()

    def _empty_pipe(self) -> None:
        try:
            while os.read(self._reader, 1 << 20):
                pass
        except BlockingIOError:
            return

    def pull_back(self, pty: Pty | None) -> None:
        self._continue_at(self.position)

    def push_back(self, pty: Pty | None) -> None:
        self.write()

    def look(self, now: float, ended: bool, send: Callable[[bytes], None]) -> float:
        due = super().look(now, ended, send)
        if ended or not self._asks or self._has_next or self.fd < 0:
            return due
        flag = pieces.MORE if self.eof_at < 0 else pieces.END
        question = pieces.pack(pieces.INPUT_FROM, self._at, flag, struct.pack("<Q", self._start))
        return min(due, self._question.send_if_due(now, lambda: send(question)))

    def answered(self, subject: int, offset: int, flag: int, data: bytes) -> None:
        super().answered(subject, offset, flag, data)
        if subject != pieces.INPUT_FROM or offset != self._at or not self._asks or self._has_next:
            return
        if flag != pieces.MORE:
            self.is_cut_off = True
        elif not data:
            self._ends_at = offset
        elif offset == self._known_to:
            self._known += data
        else:
            self._known_from, self._known = offset, bytearray(data)
        self._question.hurry()
        self.write()

    def save(self) -> SavedInput:
        file = SavedFileInput(self._start, self._size, self._at, self._known_from, self._asks, bytes(self._known))
        return SavedInput(self.confirmed, file)

    @classmethod
    def load(cls, fd: int, confirmed: int, saved: SavedFileInput) -> FileInput:
        """Return an input that continues a saved one."""
        entry = cls(fd, saved.start, saved.size)
        entry.confirmed = entry._reported = confirmed
        entry._at, entry._known_from, entry._asks = saved.at, saved.known_from, saved.asks
        entry._known += saved.known
        return entry
