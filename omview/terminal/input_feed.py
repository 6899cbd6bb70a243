"""Sends the caller's standard input to a job, from the byte at which the job needs it.

See `omcore.jobs.home.input_marks` for the engine's side.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import time
from collections.abc import Callable

from omcore.errors import OmError
from omcore.protocol import requests
from omcore.protocol.frames import BULK, BUSY_BYTES, GATHER_S, MAX_DATA
from omcore.protocol.input_window import InputWindow
from omcore.types.input_mark import InputMark
from omview.terminal.resumed import input_missing, input_short, left_in_file, same_input_hint, skip_input


def read_piece(fd: int) -> bytes:
    """Read once, and from a busy pipe what follows within a moment.  Raises OSError."""
    pieces = [os.read(fd, BULK)]
    room, until = BULK - len(pieces[0]), time.monotonic() + GATHER_S
    with contextlib.suppress(OSError):  # the next call meets it again
        while len(pieces[-1]) >= BUSY_BYTES and room >= MAX_DATA and not os.isatty(fd):
            if not select.select([fd], [], [], max(0.0, until - time.monotonic()))[0]:
                break
            pieces.append(os.read(fd, room))
            room -= len(pieces[-1])
    return b"".join(pieces)


class InputFeed:
    """The input of one attachment.  It calls `changed` when it is no longer `held` after a skip, or has an `error`."""

    def __init__(
        self, send: Callable[[requests.Input], None], say: Callable[[str], None], changed: Callable[[], None]
    ) -> None:
        self._send, self._say, self._changed = send, say, changed
        self.window = InputWindow()
        self.eof = False
        self.size: int | None = None  # of a file that is read without moving its position
        self.held = False  # nothing is sent: it is not known yet where the input continues, or we only watch
        self.skipped: InputMark | None = None  # the input was given again, and is the job's up to here
        self.error: OmError | None = None  # with which to leave, without ending the job's input
        self._skipping: asyncio.Task[None] | None = None
        self._name = ""
        self._fed = False  # by another command
        self._announced = False  # on this connection

    def connected(self, item: requests.Attached) -> None:
        """Continue on a new connection."""
        self._name, self._fed, self._announced = item.name or item.job, item.fed, False
        self.held &= 0 not in item.tty
        self._place(item.typed, item.expected)
        self.window.connected(item.typed)
        self._announce(item.expected)
        self.push()

    def acknowledged(self, item: requests.InputState) -> None:
        """Apply the engine's report."""
        self._place(item.typed, item.expected)
        if self.window.acknowledge(item.taken, item.typed, item.again):
            self.push()
        self._announce(item.expected)

    def push(self) -> None:
        """Send what is unsent, and the end of the input unless that comes too early."""
        if self.held or not self.window.numbered:
            return
        for offset, data in self.window.take_unsent():
            self._send(requests.Input(offset, data))
        if self.eof and self.skipped and self.window.end < self.skipped.size:
            self._fail(input_short(self._name, self.window.end, self.skipped.size, self._hint))
        elif self.eof:
            self._send(requests.Input(self.window.end, b"", True))

    def close(self) -> None:
        """Stop skipping."""
        if self._skipping:
            self._skipping.cancel()

    def _place(self, typed: int, expected: InputMark | None) -> None:
        """Decide where the input continues once the engine knows that, and fail if it no longer fits there."""
        if typed < 0:
            return
        if not self.held:
            fits = not self.window.numbered or self.window.reaches(typed)
            # Terminals may take turns, but not with an input that was given again from its start.
            if expected and not fits and (self.skipped or typed < self.window.end):
                self._fail(input_missing(self._name, expected, self._hint))
        elif self._skipping is None and self.error is None:
            if expected and expected.size:
                self._skipping = asyncio.create_task(self._skip(expected))
            else:
                self.held = False

    async def _skip(self, mark: InputMark) -> None:
        if self._fed:
            self._say(f"{self._name} gets its input from another command, and not from this one")
            return
        if os.isatty(0):
            self._say(f"{self._name} is in the middle of an input, and does not get what you type. {self._hint}")
            return
        try:
            await skip_input(self._name, mark, self._hint, self._say)
        except OmError as error:
            self._fail(error)
            return
        self.held, self.skipped, self.window = False, mark, InputWindow()
        self.window.connected(mark.offset)
        self._announce(mark)
        self._changed()

    def _announce(self, expected: InputMark | None) -> None:
        """Tell the engine that we provide the input, and how much of it there is."""
        if self._announced or self.held or not self.window.numbered:
            return
        left = left_in_file() if self.size is None else max(0, self.size - self.window.end)
        if left or self.size or expected:
            self._announced = True
            least = self.skipped.size if self.skipped else 0
            self._send(requests.Input(0, b"", size=self.window.end + left if left else self.size or least))

    @property
    def _hint(self) -> str:
        return same_input_hint(f"omview attach {self._name}")

    def _fail(self, error: OmError) -> None:
        self.error, self.held = error, True
        self._changed()
