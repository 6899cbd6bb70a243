"""Keeps the input that a job has read since its last checkpoint, for replay.  In memory only: it may be secret."""

from __future__ import annotations

import zlib
from collections.abc import Iterator

from omcore.protocol.codec import CHUNK
from omcore.protocol.frames import WINDOW

PRESSING_BYTES = 64 << 20
MOST_BYTES = 4 * PRESSING_BYTES


class InputLog:
    """The bytes of one job's input from `start` to `end`."""

    def __init__(self) -> None:
        self.start = 0
        self.sharing = 1  # on a system engine, the number of one user's jobs that share the limits
        self._data = bytearray()
        self._crc: int | None = 0  # of all before `start`; None: unknown
        self._sent = 0

    @property
    def end(self) -> int:
        return self.start + len(self._data)

    @property
    def pressing(self) -> bool:
        """Whether so much input is buffered that a checkpoint should be taken early."""
        return len(self._data) > PRESSING_BYTES // self.sharing

    def add(self, offset: int, data: bytes, crc_before: int | None) -> None:
        if offset != self.end or not self._data:
            self._crc = crc_before
            self.start, self._data = offset, bytearray()
        self._data += data
        self.share(self.sharing)

    def share(self, jobs: int) -> None:
        self.sharing = max(1, jobs)
        self.forget(self.end - MOST_BYTES // self.sharing)

    def forget(self, before: int) -> None:
        count = max(0, min(before, self.end) - self.start)
        self._crc = self.crc_at(self.start + count)
        del self._data[:count]
        self.start += count

    def crc_at(self, offset: int) -> int | None:
        """Return the checksum of the input up to `offset`, if it is known."""
        if self._crc is None or not self.start <= offset <= self.end:
            return None
        with memoryview(self._data) as data:
            return zlib.crc32(data[: offset - self.start], self._crc)

    def covers(self, start: int, end: int) -> bool:
        return start >= end or (self.start <= start and end <= self.end)

    def after(self, taken: int, again: bool) -> Iterator[tuple[int, bytes]]:
        """Yield (offset, data) for up to `WINDOW` bytes of input after `taken`; `again` includes those already sent."""
        end = min(self.end, taken + WINDOW)
        for offset in range(max(self.start, taken, 0 if again else self._sent), end, CHUNK):
            yield offset, bytes(self._data[offset - self.start : min(offset + CHUNK, end) - self.start])
        self._sent = end
