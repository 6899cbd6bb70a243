"""The sender's side of a job's standard input, for terminals and deputies.  No I/O.

Offsets count from the start of the job's input.  The engine reports two: `typed`, the next byte that it expects
(-1 while unknown), and `taken`, up to which the job has its input for certain.  Bytes beyond `taken` are kept, so
that they can be sent again after a lost connection or a restart of the engine.
"""

from omcore.protocol.frames import BULK, PIPE_WINDOW


class InputWindow:
    """Input that was read for a job, and that the job has not acknowledged yet."""

    def __init__(self) -> None:
        self.numbered = False  # whether the offset of the first byte is known
        self._kept = bytearray()
        self._start = 0
        self._sent_to = 0

    @property
    def end(self) -> int:
        """The offset after the last byte that was added."""
        return self._start + len(self._kept)

    @property
    def full(self) -> bool:
        """Whether the caller must stop reading input until some is acknowledged."""
        return len(self._kept) + BULK > PIPE_WINDOW

    def reaches(self, offset: int) -> bool:
        """Return whether the input can continue at `offset` without a gap or a repetition."""
        return self._start <= offset <= self.end

    def add(self, data: bytes) -> None:
        """Append input."""
        self._kept += data

    def connected(self, typed: int) -> None:
        """Continue at the offset that a new connection expects.  The first known offset numbers the input."""
        if self.numbered:
            self._sent_to = min(max(typed, self._start), self.end)
        elif typed >= 0:
            self.numbered = True
            self._start = self._sent_to = typed

    def acknowledge(self, taken: int, typed: int, again: bool) -> bool:
        """Apply the engine's report; return whether the caller must send now.  `again` asks for all from `typed`."""
        if not self.numbered:
            self.connected(typed)
            return self.numbered
        done = min(taken, self.end) - self._start
        if done > 0:
            del self._kept[:done]
            self._start += done
        if typed > self.end:  # another terminal typed too
            self._start = self._sent_to = typed
            self._kept.clear()
        if again and typed >= self._start:
            self._sent_to = typed
            return True
        return False

    def take_unsent(self) -> list[tuple[int, bytes]]:
        """Return the offset and bytes of each chunk to send, and count them as sent.  Call only once `numbered`."""
        places = range(max(0, self._sent_to - self._start), len(self._kept), BULK)
        self._sent_to = self.end
        with memoryview(self._kept) as kept:
            return [(self._start + at, bytes(kept[at : at + BULK])) for at in places]
