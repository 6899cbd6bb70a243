"""The queue of liveness reports that are piggybacked on other messages, each a limited number of times."""

from __future__ import annotations

from heapq import nsmallest

from omcore.gossip.messages import LivenessReport

PER_MESSAGE = 64  # reports: 832 bytes


class News:
    """Liveness reports that wait to be gossiped, one per node.  The one sent least often goes first."""

    __slots__ = ("_pieces",)

    def __init__(self) -> None:
        self._pieces: dict[int, tuple[int, int, LivenessReport]] = {}  # number -> (times sent, times allowed, record)

    def __len__(self) -> int:
        return len(self._pieces)

    def put(self, record: LivenessReport, times: int) -> None:
        """Queue a liveness report to be sent `times` times, replacing any older one about the same node."""
        self._pieces[record.number] = (0, times, record)

    def drop(self, number: int) -> None:
        """Stop spreading news of a node."""
        self._pieces.pop(number, None)

    def take(self, but: int | None = None, room: int = PER_MESSAGE) -> list[LivenessReport]:
        """Return up to `room` records for one message, none about the node `but`; each counts as sent."""
        chosen = nsmallest(room, self._pieces.values(), key=lambda piece: piece[0])
        records = []
        for sent, allowed, record in chosen:
            if record.number == but:
                continue
            records.append(record)
            if sent + 1 >= allowed:
                del self._pieces[record.number]
            else:
                self._pieces[record.number] = (sent + 1, allowed, record)
        return records
