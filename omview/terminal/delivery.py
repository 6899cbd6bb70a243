"""Writes a job's output to the caller's descriptors so that a restart of the job leaves each byte there once.

A regular file is truncated.  For a pipe, or a file that others write to as well, repeated output is dropped as long as
it is identical; if it differs, the user is warned.  A terminal shows the output again.
"""

from __future__ import annotations

import contextlib
import os
import select
import stat
import termios
from functools import partial

from omcore.host.linux.polling import events
from omcore.protocol.codec import CHUNK
from omview.terminal.line_ends import LineEnds, WithoutReturns, WithReturns
from omview.terminal.output_file import OutputFile
from omview.terminal.repeats import Repeats
from omview.terminal.steps import Steps

DIFFERS = "after its restart the job's output is not what the reader already has, so the reader gets both versions."


class Delivery:
    """Writes one output stream to its descriptor.  Blocking, for one thread; the methods raise OSError."""

    def __init__(
        self, name: str, fd: int, file: OutputFile | None, repeats: Repeats | None, ends: LineEnds | None = None
    ) -> None:
        self._ends = ends
        self._name = name
        self._fd = fd
        self._file = file
        self._repeats = repeats
        self.steps: Steps | None = None  # of a file in which the job can seek
        self._shown = 0
        self._found_bytes = os.fstat(fd).st_size if file else 0

    @property
    def differs(self) -> bool:
        """Whether a restarted job's output differs from what the reader had already received."""
        return self._repeats is not None and self._repeats.differs

    def write(self, offset: int, data: bytes) -> None:
        if (shown := self._shown) and self._file and self._repeats:
            self._shown = 0
            self._expect_own_end(self._repeats, offset, shown)
        for start, run in self.steps.divide(offset, data) if self.steps else ((offset, data),):
            self._write(self._repeats.take(start, run) if self._repeats else run)

    def plan(self, serial: int, steps: bytes) -> None:
        """Take the job's seeks from number `serial` on."""
        if self.steps:
            self.steps.plan(serial, steps)

    def rewind(self, offset: int) -> None:
        """Prepare for a restarted job to repeat its output from `offset`: truncate the file, or filter the repeats."""
        if self._repeats is None or (count := self._repeats.delivered - offset) <= 0:
            return
        if self.steps:
            self.steps.rewind(offset)
        if (self.steps and self.steps.has_moved) or (self._file and self._file.cut(self._name, self._fd, count)):
            self._repeats.begin_at(offset)
        else:
            self._repeats.rewind(offset)

    def catch_up(self, shown: int = 0) -> None:
        """Expect output that the job wrote while detached. An earlier `run` or `attach` printed up to byte `shown`."""
        self._shown = self._shown or shown
        if self._repeats:
            self._repeats.catch_up()

    def _expect_own_end(self, repeats: Repeats, offset: int, shown: int) -> None:
        """Skip output that the file already ends with, as when `attach` appends to it after a restart."""
        if offset >= shown or not self._found_bytes:
            return
        repeats.begin_at(offset)
        with contextlib.suppress(OSError), open(f"/proc/self/fd/{self._fd}", "rb") as file:
            file.seek(self._found_bytes - (shown - offset))
            while repeats.delivered < shown and (piece := file.read(min(CHUNK, shown - repeats.delivered))):
                repeats.take(repeats.delivered, piece)
        repeats.differs |= repeats.delivered != shown
        repeats.rewind(offset)

    def finish(self) -> None:
        """At the end of the stream, write any bytes that were held back for comparison with earlier output."""
        if self._repeats:
            self._write(self._repeats.finish(), is_last=True)
        if self.steps:
            self.steps.finish()

    def _write(self, data: bytes, is_last: bool = False) -> None:
        view = memoryview(self._ends.convert(data, is_last) if self._ends else data)
        while view:
            try:
                view = view[self._file.write(self._name, self._fd, view) if self._file else os.write(self._fd, view) :]
            except BlockingIOError:
                events(self._fd, select.POLLOUT, None)  # somebody left the descriptor non-blocking


def _is_raw(terminal: int) -> bool:
    try:
        return not termios.tcgetattr(terminal)[1] & termios.OPOST
    except termios.error:  # it has hung up
        return False


class Deliveries:
    """Creates the `Delivery` for each of a caller's output descriptors."""

    def __init__(self) -> None:
        self._files: dict[tuple[int, int], OutputFile] = {}

    def open(self, name: str, fd: int) -> Delivery:
        """Return a `Delivery` that writes the job's stream `name` to `fd`, set up for a file, pipe or terminal."""
        try:
            info = os.fstat(fd)
        except OSError:  # the first write will tell
            return Delivery(name, fd, None, None)
        if name == "err" and os.isatty(fd):  # `attach` makes that raw
            return Delivery(name, fd, None, None, WithReturns(partial(_is_raw, fd)))
        file = self._files.setdefault((info.st_dev, info.st_ino), OutputFile()) if stat.S_ISREG(info.st_mode) else None
        return Delivery(name, fd, file, None if stat.S_ISCHR(info.st_mode) else Repeats())

    def open_for_terminal(self, fd: int) -> Delivery:
        """Return a `Delivery` of what the job's terminal has shown.  A file or pipe gets it as the job wrote it."""
        return self.open("tty", fd) if os.isatty(fd) else Delivery("tty", fd, None, Repeats(), WithoutReturns())

    def say(self, line: bytes, routine: bool = False) -> None:
        """Write our own message to stderr. A `routine` one goes to /dev/tty if stderr is redirected with stdout."""
        with contextlib.suppress(OSError):
            if routine and not os.isatty(2) and os.path.sameopenfile(1, 2):
                say_on_terminal(line)
            else:
                self.open("omview", 2).write(0, line)


def say_on_terminal(line: bytes) -> None:
    """Write our own message to the caller's terminal, if there is one."""
    with contextlib.suppress(OSError), open(os.open("/dev/tty", os.O_WRONLY | os.O_NOCTTY), "wb") as terminal:
        terminal.write(line)
