"""A compact time series with eight bytes per second. The app keeps one per node and metric.  Pure."""

from __future__ import annotations

from array import array
from math import nan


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
