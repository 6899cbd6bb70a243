"""The expected duration and the time limits of a move that is about to begin.  Pure."""

from __future__ import annotations

import msgspec

from omcore.jobs.move_terms import MOST_AHEAD_S, AheadTerms, MoveTerms
from omcore.moves.driver.ahead import PLAIN, Outlook
from omcore.moves.driver.forecast import expected, extra_s
from omcore.moves.driver.past_times import DurationParts, Learned
from omcore.protocol.messages import Examined

PARKED_BYTES_S = 50e6
"""The lowest write rate assumed for home's disk when images are parked there."""
_GIGABIT_BYTES_S = 100e6
_LEAST_AHEAD_S = 20.0
_PLAIN_MOVES = 10
"""Copying ahead may last this many plain moves: the first forecast ignores the network, and the job keeps running."""


class MoveTimes(msgspec.Struct, frozen=True):
    """Estimates the times of one move.  `crowd` is the slowdown caused by the busier node."""

    examined: Examined
    terms: MoveTerms
    crowd: float
    learned: Learned

    @property
    def rate(self) -> int:
        """The move's rate limit in bytes per second; 0 if there is none."""
        return min((rate for rate in (self.terms.pace.rate, self.examined.rate) if rate > 0), default=0)

    def parts(self, ahead: Outlook) -> tuple[DurationParts, DurationParts]:
        """Estimate the move's freeze and total time, without the corrections learned from earlier moves."""
        examined = self.examined
        return expected(
            examined.rss_bytes,
            examined.tasks,
            self.crowd,
            ahead=ahead,
            extra=extra_s(examined),
        )

    def seconds(self, ahead: Outlook = PLAIN) -> tuple[float, float]:
        """Return the expected freeze and total time."""
        size, each_s = self.examined.rss_bytes, 1 / self.rate if self.rate else 0.0
        slow = (size - ahead.spared_bytes) * each_s + (size / PARKED_BYTES_S if self.terms.park else 0.0)
        freeze, total = self.parts(ahead)
        return (
            self.learned.freeze.of(freeze) + slow,
            self.learned.total.of(total) + slow + ahead.copied_bytes * each_s,
        )

    def slow_freeze_s(self) -> float:
        """Return the freeze on which the time limits rest.  A move that always ends late would never correct them."""
        return max(self.seconds()[0], self.examined.rss_bytes / _GIGABIT_BYTES_S)

    def rounds(self, ahead: Outlook) -> AheadTerms | None:
        """Return the limits for copying ahead; None if it is impossible, unwanted or unnecessary."""
        pace, (freeze_s, total_s) = self.terms.pace, self.seconds()
        if not (ahead.tried and pace.ahead) or freeze_s <= pace.freeze_s:
            return None
        within_s = min(MOST_AHEAD_S, max(_LEAST_AHEAD_S, _PLAIN_MOVES * total_s))
        return AheadTerms(within_s, max(0.0, pace.freeze_s - self.seconds(ahead)[0]), self.examined.rss_bytes)
