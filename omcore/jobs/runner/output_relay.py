"""Buffers a job's output on its runner until home acknowledges it, and resends it when home is silent.

Pure.  Small writes are joined, so that a program that prints line by line does not cost a message per line.  The shim's
window bounds the buffer.
"""

from __future__ import annotations

from collections.abc import Iterator

from omcore.protocol.frames import BULK, WINDOW

AGAIN_S = 0.5
AGAIN_MOST_S = 4.0
"""Unacknowledged output is resent after `AGAIN_S` of silence; the delay doubles up to this limit."""


class _Stream:
    """One stream's unacknowledged bytes, from offset `start`.  Those before `sent` are in flight."""

    def __init__(self, acked: int) -> None:
        self.start = self.sent = acked
        self.kept = bytearray()

    @property
    def end(self) -> int:
        return self.start + len(self.kept)


class OutRelay:
    """Output of one job between its shim and its home."""

    def __init__(self, acked: dict[str, int]) -> None:
        self._streams = {name: _Stream(offset) for name, offset in acked.items()}
        self._quiet_since = 0.0
        self._again_s = AGAIN_S

    @property
    def acked(self) -> dict[str, int]:
        """The offset that home has acknowledged for each stream."""
        return {name: stream.start for name, stream in self._streams.items()}

    @property
    def kept(self) -> dict[str, bytes]:
        """Each stream's output from the acknowledged offset on."""
        return {name: bytes(stream.kept) for name, stream in self._streams.items()}

    @property
    def is_pressing(self) -> bool:
        """Whether so much is unsent that the job would soon have to wait, even with the smallest window."""
        return any(stream.end - stream.sent >= WINDOW // 2 for stream in self._streams.values())

    def add(self, name: str, offset: int, data: bytes, now: float) -> bool:
        """Buffer the job's output.  Return False for a duplicate, which the shim sends after reconnecting."""
        stream = self._streams[name]
        if offset > stream.end or offset + len(data) <= stream.end:
            return False
        if not any(other.kept for other in self._streams.values()):
            self._quiet_since = now
        stream.kept += data[stream.end - offset :]
        return True

    def outgoing(self) -> Iterator[tuple[str, int, bytes]]:
        """Yield the unsent output in pieces of at most `BULK` bytes, and mark it as sent."""
        for name, stream in self._streams.items():
            while stream.sent < stream.end:
                at = stream.sent - stream.start
                with memoryview(stream.kept) as kept:
                    data = bytes(kept[at : at + BULK])
                offset, stream.sent = stream.sent, stream.sent + len(data)
                yield name, offset, data

    def acknowledged(self, name: str, offset: int, now: float) -> bool:
        """Drop the output before `offset`, which home has received.  Return True if the offset advanced."""
        stream = self._streams.get(name)
        if stream is None or not stream.start < offset <= stream.end:
            return False
        del stream.kept[: offset - stream.start]
        stream.start = offset
        stream.sent = max(stream.sent, offset)
        self._quiet_since = now
        self._again_s = AGAIN_S
        return True

    def rewind(self) -> None:
        """Mark all buffered output as unsent, for a home that is new or was restarted."""
        for stream in self._streams.values():
            stream.sent = stream.start

    def due(self, now: float) -> bool:
        """Rewind, back off and return True if home has been silent long enough for a resend."""
        waiting = any(stream.sent > stream.start for stream in self._streams.values())
        if not waiting or now - self._quiet_since < self._again_s:
            return False
        self._quiet_since = now
        self._again_s = min(self._again_s * 2, AGAIN_MOST_S)
        self.rewind()
        return True
