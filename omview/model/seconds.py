"""A compact time series with eight bytes per second. The app keeps one per node and metric.  Pure."""

from __future__ import annotations

from array import array
from itertools import pairwise
from math import nan

_BRIDGED_S = 2  # some metrics come every other second, and a busy app can miss one


class Seconds:
    """A ring of `keep` seconds.  Times are whole Unix seconds; a second without a value is a gap."""

    def __init__(self, keep: int) -> None:
        self._values = array("d", (nan,)) * keep
        self._newest = -keep

    def put(self, second: int, value: float, highest: bool = False) -> None:
        """Store the value for a second, replacing any earlier one. With `highest`, keep the higher of the two.

        A time older than the whole ring means that the clock was set back, and clears the ring.
        """
        keep, values = len(self._values), self._values
        if second <= self._newest - keep:
            self._newest = second - keep
        for skipped in range(max(self._newest + 1, second - keep + 1), second + 1):
            values[skipped % keep] = nan
        self._newest = max(self._newest, second)
        old = values[second % keep]
        values[second % keep] = old if highest and old > value else value

    def between(self, start: int, end: int) -> list[float]:
        """Return the values from `start` to `end` (exclusive), oldest first, skipping gaps."""
        keep, values = len(self._values), self._values
        span = range(max(start, self._newest - keep + 1), min(end, self._newest + 1))
        return [value for second in span if (value := values[second % keep]) == value]

    def each(self, start: int, end: int) -> list[float | None]:
        """Return an entry for each second from `start` to `end` (exclusive).  Short gaps repeat the earlier value."""
        keep, values = len(self._values), self._values
        found: list[float | None] = [None] * (end - start)
        last = -1
        for second in range(max(start, self._newest - keep + 1), min(end, self._newest + 1)):
            if (value := values[second % keep]) == value:
                at = second - start
                if last >= 0 and 0 < at - last - 1 <= _BRIDGED_S:
                    found[last:at] = [found[last]] * (at - last)
                found[at], last = value, at
        return found

    def columns(self, end: float, count: int, span_s: float, highest: bool) -> tuple[float | None, ...]:
        """Return the mean or highest value of `count` spans up to `end`.  Those below a second are interpolated."""
        start = int(end - count * span_s) - 2
        seconds = self.each(start, int(end) + 2)
        # Without the margin, rounding could put a second into another column at the next step.
        edges = [end - start - back * span_s + 1e-4 for back in range(count, -1, -1)]
        if span_s < 1:
            return tuple(_blend(seconds[int(edge) - 1], seconds[int(edge)], edge % 1) for edge in edges[1:])
        spans = ([one for one in seconds[int(left) : int(right)] if one is not None] for left, right in pairwise(edges))
        return tuple((max(span) if highest else sum(span) / len(span)) if span else None for span in spans)


def _blend(before: float | None, after: float | None, share: float) -> float | None:
    return before if before is None or after is None else before + (after - before) * share
