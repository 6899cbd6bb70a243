"""Ranks nodes for starting a new CPU-bound job.  Pure."""

from __future__ import annotations

from collections.abc import Sequence
from math import floor
from random import Random

from omcore.decisions.balancing_rules import has_room
from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Seen

NEAR = 0.05  # closer paces count as equal and are shuffled, so that not all callers pick the same node


def places(
    nodes: Sequence[Seen], here: int, mem_bytes: int, config: BalanceConfig, rng: Random
) -> list[tuple[Seen, float]]:
    """Return the nodes that take guests and have this much free memory, best first, each with its pace.

    Pace is how long a second of work will take there, with one more job.  Of equal nodes `here` comes first.
    """
    able = [(node, _pace(node)) for node in nodes if node.open and _has_room(node, mem_bytes, config)]
    least = min((pace for _, pace in able), default=0.0)
    rng.shuffle(able)
    return sorted(able, key=lambda one: (floor((one[1] - least) / NEAR), one[0].number != here))


def _pace(node: Seen) -> float:
    return max(1.0 / node.speed, node.load + 1.0 / node.capacity)


def _has_room(node: Seen, mem_bytes: int, config: BalanceConfig) -> bool:
    return not mem_bytes or (node.mem_total_bytes > 0 and has_room(node, mem_bytes, config))
