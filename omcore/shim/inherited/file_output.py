"""Lets a job seek in the file that `omview run` writes its output to, although the job has only a pipe.

The shim keeps the position and answers at once.  Each change becomes a *step* at an offset of the stream, and the
output behind it is held back until `omview run` has that step (`omview/terminal/steps.py`).
"""

from __future__ import annotations

from collections.abc import Callable

from omcore.capture.saved_streams import SavedFileOutput
from omcore.protocol import pieces
from omcore.protocol.frames import WINDOW
from omcore.shim.inherited.repetition import NEVER, Repetition
from omcore.shim.job_output import Stream

_MOST_STEPS = 4096


class FileOutput:
    """The file behind descriptor `number`.  At the stream's offset `at` it had this position and size."""

    def __init__(self, stream: Stream, number: int, position: int, size: int, appends: bool, at: int = 0) -> None:
        self.number, self.appends = number, appends
        self._stream = stream
        self._at, self._position, self._size = at, size if appends else position, size
        self._serial = 0  # of the first step
        self._steps = bytearray()  # those that are not confirmed
        self._is_known = True  # `omview run` has our serial; after a restart it has steps that were undone
        self._repetition = Repetition()
        self.is_served = True
        self.is_cut_off = False

    @property
    def written(self) -> int:
        """How many bytes the job has written to its stream."""
        return self._stream.made + self._stream.unread()

    @property
    def position(self) -> int:
        """Where the job writes next."""
        return self._position + self.written - self._at

    @property
    def size(self) -> int:
        """The file's size, once all that the job has written is there."""
        return max(self._size, self.position) if self.written > self._at else self._size

    @property
    def is_behind(self) -> bool:
        """Whether further calls must wait for `omview run`."""
        return len(self._steps) >= _MOST_STEPS * pieces.STEP.size or len(self._stream.kept) > 4 * WINDOW

    def continue_at(self, position: int, size: int) -> None:
        """Take over a file that the job has written itself so far."""
        self._at, self._position, self._size = self.written, size if self.appends else position, size

    def seek(self, position: int) -> None:
        """Let the next write begin at this byte of the file."""
        if position != self.position and not self.appends:
            self._step(pieces.SEEKS, position)

    def write_at(self, position: int, data: bytes) -> None:
        """Write as pwrite() does."""
        self._drain()
        before = self.position
        self.seek(position)
        self._stream.append(data)
        self.seek(before)

    def truncate(self, size: int) -> None:
        """Give the file this size."""
        self._step(pieces.TRUNCATES, size if self.appends else None, size)

    def sync(self) -> None:
        """Have the file flushed to its disk when all earlier output is there."""
        self._step(pieces.SYNCS)

    def _drain(self) -> None:
        until = self.written
        while self._stream.made < until and self._stream.read(1 << 30):
            pass

    def _step(self, kind: int, position: int | None = None, size: int | None = None) -> None:
        self._drain()
        at = self._stream.made
        reached = self._position + at - self._at
        grown = max(self._size, reached) if at > self._at else self._size
        self._at, self._position = at, reached if position is None else position
        self._size = grown if size is None else size
        if not self._steps:
            self._repetition.hurry()
        self._steps += pieces.STEP.pack(kind, at, self._position, self._size)
        self._hold()

    def _hold(self) -> None:
        self._stream.held_from = pieces.STEP.unpack_from(self._steps)[1] if self._steps else None

    def look(self, now: float, ended: bool, send: Callable[[bytes], None]) -> float:
        """Send what is due, and return when to look again."""
        if not self.is_served or (self._is_known and not self._steps):
            return NEVER
        steps = self._steps[: _MOST_STEPS * pieces.STEP.size]
        subject = pieces.STEPS[self.number]
        return self._repetition.send_if_due(now, lambda: send(pieces.pack(subject, self._serial, data=bytes(steps))))

    def answered(self, subject: int, offset: int, flag: int, data: bytes) -> None:
        """Handle a piece from the job's home."""
        if subject != pieces.STEPS[self.number]:
            return
        if flag != pieces.MORE:
            self.give_up()
        elif 0 <= (done := (offset - self._serial) * pieces.STEP.size) <= len(self._steps):
            del self._steps[:done]
            self._serial, self._is_known = offset, True
            self._hold()
            if done:
                self._repetition.hurry()

    def give_up(self) -> None:
        """Let the output flow without its steps, because nobody has the file any more."""
        self.is_cut_off |= any(kind != pieces.SYNCS for kind, *_ in pieces.STEP.iter_unpack(bytes(self._steps)))
        self.is_served = False
        self._steps.clear()
        self._hold()

    def owes(self) -> bool:
        """Return whether `omview run` has yet to get a step."""
        return bool(self._steps)

    def save(self) -> SavedFileOutput:
        """Return the state for relay.img."""
        return SavedFileOutput(
            number=self.number,
            position=self._position,
            size=self._size,
            appends=self.appends,
            at=self._at,
            serial=self._serial,
            is_served=self.is_served,
            steps=bytes(self._steps),
        )

    @classmethod
    def load(cls, stream: Stream, saved: SavedFileOutput) -> FileOutput:
        """Return an output that continues a saved one; raises ValueError if that is damaged."""
        if len(saved.steps) % pieces.STEP.size:
            raise ValueError("the steps of its output are cut")
        output = cls(stream, saved.number, saved.position, saved.size, appends=False, at=saved.at)
        output.appends, output._serial, output.is_served = saved.appends, saved.serial, saved.is_served
        output._is_known = False
        output._steps += saved.steps
        output._hold()
        return output
