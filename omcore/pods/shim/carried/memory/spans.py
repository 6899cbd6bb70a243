"""Sets of addresses as sorted lists of disjoint (start, end), and where their bytes lie in the store.  Pure."""

from __future__ import annotations

Spans = list[tuple[int, int]]


def size(spans: Spans) -> int:
    """The number of bytes in a set."""
    return sum(end - start for start, end in spans)


def joined(spans: Spans) -> Spans:
    """Make a set of any spans: sort them, and merge those that touch."""
    found: Spans = []
    for start, end in sorted(spans):
        if found and start <= found[-1][1]:
            found[-1] = found[-1][0], max(end, found[-1][1])
        else:
            found.append((start, end))
    return found


def without(spans: Spans, holes: Spans) -> Spans:
    """The difference of two sets."""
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
    """The intersection of two sets."""
    return without(spans, without(spans, others))


class Layout:
    """Where the pages of one process lie in the store.  A page keeps its place, so rounds take no further memory."""

    def __init__(self) -> None:
        self._extents: list[tuple[int, int, int]] = []  # start, end, offset

    def extend(self, spans: Spans, top: int) -> int:
        """Give places from `top` on to the addresses that have none; returns the new top."""
        for start, end in without(spans, [extent[:2] for extent in self._extents]):
            self._extents.append((start, end, top))
            top += end - start
        self._extents.sort()
        return top

    def places(self, spans: Spans) -> list[tuple[int, int, int]]:
        """Address, length and offset of each piece of a set, all of which must have places."""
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
