"""Makes a job's seeks in the caller's output file, each at its offset of the stream.  Blocking.

See `omcore/shim/inherited/file_output.py` for the job's side.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

from omcore.protocol.pieces import STEP, SYNCS, TRUNCATES
from omcore.types.redirections import RedirectedFile


class Steps:
    """The steps of one file.  All are kept, because a restart may go back behind any.  The methods raise OSError."""

    def __init__(self, file: RedirectedFile, is_shared: bool = False) -> None:
        """`is_shared`: the job has had our descriptor, and so counts the bytes of the file as we do."""
        self._fd = file.number
        self._first = 0, file.size if file.appends else file.position, file.size
        self._steps = bytearray()
        self._done = 0  # bytes of `_steps`
        self._reached = 0  # of the stream
        self._end = file.size  # as the job's output so far has made it
        self._shift: int | None = 0 if file.appends or is_shared else None
        self.has_moved = False

    @property
    def reached(self) -> int:
        """The offset of the stream up to which the file is written."""
        return self._reached

    def _real(self, place: int) -> int:
        """Return where a byte is that the job counts as `place`.  omview's own messages may precede its first one."""
        return place + (self._shift or 0) if place >= self._first[1] else place

    def plan(self, serial: int, steps: bytes) -> None:
        """Take the steps from number `serial` on, in place of those that a restart has undone."""
        start = min(serial * STEP.size, len(self._steps))
        if not steps.startswith(self._steps[start : self._done]):
            self._done = min(self._done, start)
        self._steps[start:] = steps
        if steps:
            self.take_until(self._reached)

    def divide(self, offset: int, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Yield the offset and bytes of each run of this output, when the file is ready for it."""
        end = offset + len(data)
        while data:
            size = min(self.take_until(offset), end) - offset
            yield offset, data[:size]
            offset, data = offset + size, data[size:]
            self._reached = offset
            self._end = self._place_at(offset)[1]
        self.take_until(end)  # the caller may go on before the job's end, and shares the position

    def take_until(self, offset: int) -> int:
        """Take the steps up to this offset, and return that of the next one."""
        if self._shift is None:
            self._shift = max(0, os.lseek(self._fd, 0, os.SEEK_CUR) - self._first[1])
        while self._done < len(self._steps):
            kind, at, position, size = STEP.unpack_from(self._steps, self._done)
            if at > offset:
                return int(at)
            self._done, self._end = self._done + STEP.size, size
            if kind == SYNCS:
                os.fsync(self._fd)
                continue
            if kind == TRUNCATES:
                os.ftruncate(self._fd, self._real(size))
            os.lseek(self._fd, self._real(position), os.SEEK_SET)
            self.has_moved = True
        return 1 << 63

    def finish(self) -> None:
        """Take the steps that follow the last output."""
        self.take_until(self._reached)

    def _place_at(self, offset: int) -> tuple[int, int]:
        """Return the file's position and size at an offset that no step but those done precedes."""
        at, position, size = STEP.unpack_from(self._steps, self._done - STEP.size)[1:] if self._done else self._first
        position += offset - at
        return position, max(size, position) if offset > at else size

    def rewind(self, offset: int) -> None:
        """Prepare for a restarted job to repeat its output from `offset`.  What others have added stays."""
        self._reached = offset
        while self._done and STEP.unpack_from(self._steps, self._done - STEP.size)[1] >= offset:
            self._done -= STEP.size
        position, size = self._place_at(offset)
        if self.has_moved:
            if size < self._end and os.fstat(self._fd).st_size == self._real(self._end):
                os.ftruncate(self._fd, self._real(size))
            os.lseek(self._fd, self._real(position), os.SEEK_SET)
        self._end = size
