"""Address sets as sorted lists of disjoint (start, end), and their offsets in the store (`ahead.img`).  Pure."""

from __future__ import annotations

Spans = list[tuple[int, int]]


def size(spans: Spans) -> int:
    """Return the number of bytes in a set of spans."""
    return sum(end - start for start, end in spans)


def joined(spans: Spans) -> Spans:
    """Sort spans and merge those that overlap or touch."""
    found: Spans = []
    for start, end in sorted(spans):
        if found and start <= found[-1][1]:
            found[-1] = found[-1][0], max(end, found[-1][1])
        else:
            found.append((start, end))
    return found


def without(spans: Spans, holes: Spans) -> Spans:
    """Return the difference of two sets of spans."""
    found: Spans = []
    at = 0
    for start, end in spans:
        while at < len(holes) and holes[at][0] < end:
            low, high = holes[at]
            if low > start:
                found.append((start, low))
            start = max(start, high)
            if high > end:
                break
            at += 1
        if start < end:
            found.append((start, end))
    return found


def common(spans: Spans, others: Spans) -> Spans:
    """Return the intersection of two sets of spans."""
    return without(spans, without(spans, others))


class Layout:
    """Maps a process's pages to offsets in the store.  Offsets are stable, so later rounds use no extra memory."""

    def __init__(self) -> None:
        self._extents: list[tuple[int, int, int]] = []  # start, end, offset

    def extend(self, spans: Spans, top: int) -> int:
        """Assign store offsets, starting at `top`, to the addresses that have none; return the new top."""
        for start, end in without(spans, [extent[:2] for extent in self._extents]):
            self._extents.append((start, end, top))
            top += end - start
        self._extents.sort()
        return top

    def places(self, spans: Spans) -> list[tuple[int, int, int]]:
        """Return (address, length, store offset) for each piece of `spans`, all of which must have offsets."""
        found = []
        at = 0
        for start, end in spans:
            while start < end:
                while self._extents[at][1] <= start:
                    at += 1
                low, high, offset = self._extents[at]
                found.append((start, min(end, high) - start, offset + start - low))
                start = high
        return found
