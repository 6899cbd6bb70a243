"""Measures the age of the load board entries in a running simulated cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import compress
from math import inf
from statistics import fmean

import msgspec

from omcore.simulator.net import SimNet

STEP_S = 0.73  # sampling interval; does not divide the gossip interval, so no phase is favoured
ENTRIES_A_LOOK = 2_000_000  # above this, each sample covers a random subset of the nodes
POOL = 400_000  # ages kept for the percentiles


class Ages(msgspec.Struct, frozen=True):
    """Statistics on the age of the load reports that nodes hold about each other, in seconds.

    `greatest` is the mean age of each node's oldest report; `unknown` is the fraction of reports never received.
    """

    average: float
    greatest: float
    p50: float
    p90: float
    p99: float
    unknown: float


def measure(
    net: SimNet, for_s: float, among: Iterable[int] | None = None, say: Callable[[float], None] = lambda part: None
) -> Ages:
    """Measure for `for_s` seconds the age of the load reports exchanged by the nodes `among` (default: all).

    `say` is called with the fraction completed.
    """
    chosen = net.live() if among is None else list(among)
    mask = [False] * len(net.nodes)
    for number in chosen:
        mask[number] = True
    everybody = all(mask)
    looked = min(len(chosen), max(64, ENTRIES_A_LOOK // len(net.nodes)))
    looks = max(1, int(for_s / STEP_S))
    stride = max(1, looks * looked * len(chosen) // POOL)
    averages: list[float] = []
    oldest: list[float] = []
    pool: list[float] = []
    known = 0
    for look in range(looks):
        say(look / looks)
        net.run(net.t + STEP_S)
        for number in net.rng.sample(chosen, looked):
            node = net.nodes[number]
            assert node.board is not None
            ages = node.board.ages(node.clock(net.t))
            if not everybody:
                ages = list(compress(ages, mask[:number] + mask[number + 1 :]))
            found = ages if max(ages) < inf else [age for age in ages if age < inf]
            known += len(found)
            if found:
                averages.append(fmean(found))
                oldest.append(max(found))
                pool += found[net.rng.randrange(stride) :: stride]
    pool.sort()
    return Ages(
        average=fmean(averages),
        greatest=fmean(oldest),
        p50=_quantile(pool, 0.5),
        p90=_quantile(pool, 0.9),
        p99=_quantile(pool, 0.99),
        unknown=1 - known / (looks * looked * max(1, len(chosen) - 1)),
    )


def _quantile(ordered: list[float], part: float) -> float:
    return ordered[min(len(ordered) - 1, int(part * len(ordered)))] if ordered else 0.0
