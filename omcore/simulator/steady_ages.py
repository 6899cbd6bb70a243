"""The steady-state distribution of board entry ages, which spares a large simulation 4 n/W intervals of warm-up.

Our own derivation, as in `formulas.ode_average_age`: inside the window an update spreads logistically up to the age
limit T; beyond it each message carries W of n entries at random.  Scaled so that the mean is `formulas.average_age`.
"""

from __future__ import annotations

from math import log
from random import Random

from omcore.gossip import formulas

GREATEST = 1 - 1e-9  # highest quantile drawn


class AgeLaw:
    """The distribution of board entry ages, in gossip intervals, in a steady-state cluster."""

    def __init__(self, n: int, window: int, loss: float = 0.0) -> None:
        self._n = n
        self._share = min(window, n) / n
        self._limit = formulas.age_limit(n, window) if window < n else 0.0
        mean = formulas.ode_average_age(n, min(window, n))
        self._stretch = formulas.average_age(n, min(window, n)) / max(mean, 0.5) / (1 - loss)

    def quantile(self, part: float) -> float:
        """Return the age that the fraction `part` (0 to 1) of the entries do not exceed."""
        n, share = self._n, self._share
        part = min(part, GREATEST)
        if part <= share or share >= 1:
            age = (n - 1) / n * log(max(1.0, part * (n - 1) / (1 - part)))
        else:
            age = self._limit - log((1 - part) / (1 - share)) / share
        return age * self._stretch

    def draw(self, rng: Random, count: int) -> list[float]:
        """Return `count` random ages from the distribution."""
        return [self.quantile(rng.random()) for _ in range(count)]
