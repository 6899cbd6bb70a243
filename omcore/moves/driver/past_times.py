"""How long moves between two nodes really took, beside what their size alone says.  Pure: the clock is an argument.

A slow network, another disk, a machine that is busy with what no load figure shows: all of it is in how the last moves
went.  Newer ones count more, and what was learned fades, for machines change.
"""

from __future__ import annotations

import math

import msgspec

from omcore.types import NodeId

HALF_LIFE_S = 1800.0
NEWEST = 0.5
"""So much of what the newest move was off is believed at once."""
MOST = 16.0
"""Times as long, or as short, as expected: more is taken for an accident."""
MOST_PAIRS = 512


class Parts(msgspec.Struct, frozen=True):
    """Seconds that the formulas say: what each move takes, and what grows with the bytes that go over."""

    fixed_s: float
    size_s: float


class Factors(msgspec.Struct, frozen=True):
    """Logarithms: so many times as long as the formulas say each part takes."""

    fixed: float = 0.0
    size: float = 0.0

    def of(self, parts: Parts) -> float:
        """Seconds to expect."""
        return parts.fixed_s * math.exp(self.fixed) + parts.size_s * math.exp(self.size)

    def faded(self, keep: float) -> Factors:
        """What is left of it."""
        return Factors(self.fixed * keep, self.size * keep)

    def corrected(self, parts: Parts, took: float) -> Factors:
        """With one more move in it; each part is to blame as far as it made up what was expected."""
        told = self.of(parts)
        if not (math.isfinite(told) and math.isfinite(took) and told > 0 and took > 0):
            return self
        off = NEWEST * max(-_LIMIT, min(_LIMIT, math.log(took) - math.log(told)))
        fixed = parts.fixed_s * math.exp(self.fixed) / told
        size = 1 - fixed
        off /= fixed * fixed + size * size
        return Factors(_limited(self.fixed + off * fixed), _limited(self.size + off * size))


_LIMIT = math.log(MOST)
AS_EXPECTED = Factors()


class Learned(msgspec.Struct, frozen=True):
    """How moves between one pair of nodes went, and when."""

    freeze: Factors = AS_EXPECTED
    total: Factors = AS_EXPECTED
    at: float = 0.0

    def faded(self, now: float) -> Learned:
        """What is left of it by now."""
        keep = 0.5 ** (max(0.0, now - self.at) / HALF_LIFE_S)
        return Learned(self.freeze.faded(keep), self.total.faded(keep), now)


NOTHING = Learned()


class PastTimes:
    """What was learned of each pair of nodes, the one that it came from first; of lazy moves apart from plain ones."""

    def __init__(self) -> None:
        self._pairs: dict[tuple[NodeId, NodeId, bool], Learned] = {}

    def learn(
        self, way: tuple[NodeId, NodeId, bool], said: tuple[Parts, Parts], took: tuple[float, float], now: float
    ) -> None:
        """A move on this way (from, to, lazily): what the formulas say of freeze and total, and what they were."""
        before = self._pairs.pop(way, NOTHING).faded(now)
        freeze, total = before.freeze.corrected(said[0], took[0]), before.total.corrected(said[1], took[1])
        self._pairs[way] = Learned(freeze, total, now)
        while len(self._pairs) > MOST_PAIRS:
            del self._pairs[next(iter(self._pairs))]

    def of(self, way: tuple[NodeId, NodeId, bool], now: float) -> Learned:
        """What to expect of the next move; where none went that way, what the way back was like."""
        source, dest, lazy = way
        return (self._pairs.get(way) or self._pairs.get((dest, source, lazy)) or NOTHING).faded(now)


def _limited(factor: float) -> float:
    return max(-_LIMIT, min(_LIMIT, factor))
