"""Corrects forecasts by how long earlier moves between two nodes took.  Pure: the time is an argument.

Past moves reflect slow networks, different disks and work that no load metric shows.  Newer moves count more, and the
corrections fade, because machines change.
"""

from __future__ import annotations

import math

import msgspec

from omcore.types import NodeId

HALF_LIFE_S = 1800.0
NEWEST = 0.5
"""The share of the latest forecast error that is applied at once."""
MOST = 16.0
"""The largest correction factor in either direction; anything beyond it is treated as an outlier."""
MOST_PAIRS = 512


class DurationParts(msgspec.Struct, frozen=True):
    """A predicted duration, split into a fixed part and a part that grows with the bytes sent."""

    fixed_s: float
    size_s: float


class Factors(msgspec.Struct, frozen=True):
    """The logarithms of the factors that correct the fixed and the size-dependent part of a predicted duration."""

    fixed: float = 0.0
    size: float = 0.0

    def of(self, parts: DurationParts) -> float:
        """Return the corrected duration in seconds."""
        return parts.fixed_s * math.exp(self.fixed) + parts.size_s * math.exp(self.size)

    def faded(self, keep: float) -> Factors:
        """Return the corrections scaled by `keep`."""
        return Factors(self.fixed * keep, self.size * keep)

    def corrected(self, parts: DurationParts, took: float) -> Factors:
        """Return the factors updated by one move.  The error is split by each part's share of the forecast."""
        told = self.of(parts)
        if not (math.isfinite(told) and math.isfinite(took) and told > 0 and took > 0):
            return self
        off = NEWEST * _limited(math.log(took) - math.log(told))
        fixed = parts.fixed_s * math.exp(self.fixed) / told
        size = 1 - fixed
        off /= fixed * fixed + size * size
        return Factors(_limited(self.fixed + off * fixed), _limited(self.size + off * size))


_LIMIT = math.log(MOST)
AS_EXPECTED = Factors()


class Learned(msgspec.Struct, frozen=True):
    """The forecast corrections learned from moves between one pair of nodes, and the time of their last update."""

    freeze: Factors = AS_EXPECTED
    total: Factors = AS_EXPECTED
    at: float = 0.0

    def faded(self, now: float) -> Learned:
        """Return the corrections as decayed until `now`."""
        keep = 0.5 ** (max(0.0, now - self.at) / HALF_LIFE_S)
        return Learned(self.freeze.faded(keep), self.total.faded(keep), now)


NOTHING = Learned()


class PastTimes:
    """The forecast corrections for each source and destination."""

    def __init__(self) -> None:
        self._pairs: dict[tuple[NodeId, NodeId], Learned] = {}

    def learn(
        self,
        way: tuple[NodeId, NodeId],
        said: tuple[DurationParts, DurationParts],
        took: tuple[float, float],
        now: float,
    ) -> None:
        """Learn from the predicted and actual freeze and total time of a move.  `way` is (source, dest)."""
        before = self._pairs.pop(way, NOTHING).faded(now)
        freeze, total = before.freeze.corrected(said[0], took[0]), before.total.corrected(said[1], took[1])
        self._pairs[way] = Learned(freeze, total, now)
        while len(self._pairs) > MOST_PAIRS:
            del self._pairs[next(iter(self._pairs))]

    def of(self, way: tuple[NodeId, NodeId], now: float) -> Learned:
        """Return the corrections for the next move, falling back on those of the opposite direction."""
        source, dest = way
        return (self._pairs.get(way) or self._pairs.get((dest, source)) or NOTHING).faded(now)


def _limited(factor: float) -> float:
    return max(-_LIMIT, min(_LIMIT, factor))
