"""Drops the output that a job repeats after a restart from a checkpoint, so that its reader gets it once.  Pure.

Bytes in a pipe cannot be taken back.  So a checksum of each delivered piece is kept, and output is dropped for as
long as it matches those checksums.
"""

from __future__ import annotations

import zlib
from array import array
from bisect import bisect_right

from omcore.protocol.codec import CHUNK
from omcore.protocol.frames import BULK

MOST_PIECES = 1 << 21
"""The maximum number of checksums, at 16 bytes each.  When it is reached, the older half is discarded."""
_ANY, _NONE = -1, -2  # special checksums that match any data, and no data


class Repeats:
    """Filters repeated output from one stream, beginning at offset `start`."""

    def __init__(self, start: int = 0) -> None:
        self.differs = False  # the reader has bytes that the job did not write again, or nobody can tell
        self._held: list[bytes] = []  # the start of a repeated piece, held until all of it can be compared
        self._due_ends, self._due_sums = array("q"), array("q")  # pieces that must come again, the last first
        self._ends, self._sums = array("q", [start]), array("q")  # earlier pieces; one more end than sums
        self._live_from: int | None = 0

    @property
    def delivered(self) -> int:
        """The reader has everything before this offset."""
        return self._due_ends[0] if self._due_ends else self._ends[-1]

    @property
    def _expected(self) -> int:
        return self._ends[-1] + sum(map(len, self._held))

    def catch_up(self) -> None:
        """Note that the job may have written the next output while no client was attached."""
        self._live_from = None

    def take(self, offset: int, data: bytes) -> bytes:
        """Take the job's output at `offset`, and return the bytes to pass on, without those the reader already has."""
        before = b""
        if offset != self._expected:
            before = self.finish()
            self.begin_at(offset)
        if self._live_from is None and len(data) not in (CHUNK, BULK):  # a piece that is not full ends the log
            self._live_from = offset + len(data)
        while data and self._due_ends:
            missing = self._due_ends[-1] - self._expected
            self._held.append(data[:missing])
            if len(data) < missing:
                return b""
            data = data[missing:]
            if self._due_sums[-1] not in (_ANY, zlib.crc32(b"".join(self._held))):
                before = self.finish()
                break
            self._due_ends.pop()
            self._due_sums.pop()
            self._release()
        self._note(data)
        return before + data if before else data

    def rewind(self, offset: int) -> None:
        """Prepare for a restarted job to repeat its output from `offset`; set `differs` if that cannot be verified."""
        while self._held and (over := self._expected - offset) > 0:
            if rest := self._held.pop()[:-over]:
                self._held.append(rest)
        if offset >= self._ends[-1]:
            return
        at = bisect_right(self._ends, offset)
        inside = self._ends[max(at - 1, 0)] != offset
        # Home acknowledges bytes of a piece only when the job has written all of it.  So the rest of a piece in which a
        # checkpoint begins is in that checkpoint, unless the piece was made up later, from the log.
        if at == 0 or (inside and (self._live_from is None or offset < self._live_from)):
            self.differs = True
            self.begin_at(offset)
            return
        self._due_ends.extend(reversed(self._ends[at:]))
        self._due_sums.extend(reversed(self._sums[at - 1 :]))
        del self._ends[at:], self._sums[at - 1 :]
        if inside:
            self._due_sums[-1] = _ANY
            self._ends.append(offset)
            self._sums.append(_NONE)

    def finish(self) -> bytes:
        """Stop comparing repeated output and return the held-back bytes.  Set `differs` if not all was repeated."""
        self.differs |= bool(self._due_ends)
        del self._due_ends[:], self._due_sums[:]
        return self._release()

    def begin_at(self, offset: int) -> None:
        """Restart the stream at `offset`, discarding held-back bytes and the checksums of earlier output."""
        del self._due_ends[:], self._due_sums[:]
        self._held, self._ends, self._sums = [], array("q", [offset]), array("q")

    def _release(self) -> bytes:
        held, self._held = self._held, []
        for piece in held:
            self._note(piece)
        return b"".join(held)

    def _note(self, piece: bytes) -> None:
        if len(self._sums) >= MOST_PIECES:
            del self._ends[: MOST_PIECES // 2], self._sums[: MOST_PIECES // 2]
        if piece:
            self._ends.append(self._ends[-1] + len(piece))
            self._sums.append(zlib.crc32(piece))
