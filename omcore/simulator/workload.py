"""Generates simulated jobs: their lengths, start times and start nodes."""

from __future__ import annotations

from collections.abc import Callable
from math import inf, isfinite, log
from random import Random

import msgspec

from omcore.errors import UsageError

LONGEST_S = 1e6
PARETO_S = (0.1, 1e4)
REDRAWN_S = 600.0  # interval at which `--born-on uneven` draws new weights for the nodes


class SimulatedJob(msgspec.Struct, frozen=True):
    """One job: `size_s` seconds of work for an idle core of speed 1, born on a node at a time."""

    size_s: float
    born_s: float = 0.0
    node: int = 0
    rss_bytes: int = 0


class Lengths(msgspec.Struct, frozen=True):
    """A distribution of job lengths; `text` is "300", "uniform:0:600", "pareto" or "pareto:0.1:10000"."""

    text: str
    draw: Callable[[Random], float]
    mean_s: float


def lengths(text: str) -> Lengths:
    """Parse a distribution of job lengths; raises UsageError with the allowed forms."""
    kind, *numbers = text.split(":")
    try:
        values = [float(number) for number in ([kind] if not numbers and kind[:1].isdigit() else numbers)]
    except ValueError:
        raise _unknown(text) from None
    if not all(isfinite(value) and 0 <= value <= LONGEST_S for value in values):
        raise UsageError(f"--length {text}: lengths are from 0 to {LONGEST_S:g} seconds.")
    if len(values) == 1 and not numbers and values[0] > 0:
        return Lengths(text, lambda rng: values[0], values[0])
    if kind == "uniform" and len(values) == 2 and values[0] < values[1]:
        low, high = values
        return Lengths(text, lambda rng: max(1e-3, rng.uniform(low, high)), (low + high) / 2)
    if kind == "pareto" and len(values) in (0, 2):
        low, high = values or PARETO_S
        if 0 < low < high:
            return Lengths(text, lambda rng: bounded_pareto(rng, low, high), low * log(high / low) / (1 - low / high))
    raise _unknown(text)


def _unknown(text: str) -> UsageError:
    return UsageError(f"--length {text} is not understood.", "allowed: 300, uniform:0:600, pareto, pareto:0.1:10000")


def bounded_pareto(rng: Random, low: float, high: float) -> float:
    """Draw a lifetime with P(T > t) of about low/t, as measured for Unix processes (Harchol-Balter & Downey)."""
    part = rng.random()
    return low / (1 - part * (1 - low / high))


def together(
    count: int, length: Lengths, born_on: str, nodes: int, rng: Random, rss_bytes: int = 0
) -> list[SimulatedJob]:
    """Return `count` jobs that start at once: on node 0 ("one"), round-robin ("all"), or by random weights."""
    places = StartNodes(born_on, nodes, rng)
    return [SimulatedJob(length.draw(rng), 0.0, places.at(index, 0.0), rss_bytes) for index in range(count)]


def arriving(
    count: int,
    length: Lengths,
    born_on: str,
    nodes: int,
    busy: float,
    rng: Random,
    rss_bytes: Callable[[Random], int] = lambda rng: 0,
) -> list[SimulatedJob]:
    """Return `count` jobs that arrive at random, at a rate that keeps `busy` cores of speed 1 per node occupied."""
    rate = busy * nodes / length.mean_s
    places = StartNodes(born_on, nodes, rng)
    t, jobs = 0.0, []
    for index in range(count):
        t += rng.expovariate(rate)
        jobs.append(SimulatedJob(length.draw(rng), t, places.at(index, t), rss_bytes(rng)))
    return jobs


class StartNodes:
    """Chooses the start node of each simulated job."""

    def __init__(self, born_on: str, nodes: int, rng: Random) -> None:
        if born_on not in ("one", "all", "uneven"):
            raise UsageError(f"--born-on {born_on} is not understood.", "allowed: one, all, uneven")
        self._born_on = born_on
        self._nodes = nodes
        self._rng = rng
        self._until = -inf
        self._shares: list[float] = []

    def at(self, index: int, t: float) -> int:
        """Return the start node for the job with this index that arrives at `t`."""
        if self._born_on == "one":
            return 0
        if self._born_on == "all":
            return index % self._nodes
        if t >= self._until:
            self._until = t + REDRAWN_S
            self._shares = [self._rng.random() for _ in range(self._nodes)]
        return self._rng.choices(range(self._nodes), self._shares)[0]
