"""Choosing destinations for all jobs of a node that must become empty, so that not all take the same one.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from omcore.decisions.balancing_rules import has_room
from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Seen
from omcore.types import JobId, replace

WORTH = 0.25  # a job's home is preferred even if its load is higher by this much
AT_ONCE = 8  # moves from one node at the same time
TO_ONE = 4  # concurrent moves to one node, which refuses more
LEAST_FREE = 0.05  # share of its memory that a node keeps, if the job fits nowhere else


class Leaver(msgspec.Struct, frozen=True):
    """A job that must go.  `goals` are the nodes that could take it, as far as is known."""

    job: JobId
    load: float
    rss_bytes: int
    home: int
    goals: frozenset[int]
    priority: int = 0
    total_s: float = 0.0  # expected
    pauses_on: frozenset[int] = frozenset()  # there it would use the files of the drained node


def spread(leavers: Iterable[Leaver], nodes: Sequence[Seen], config: BalanceConfig) -> dict[JobId, int]:
    """Choose a node for each job; a job missing in the result has nowhere to go.

    The most important and the largest jobs choose first.  Each takes the node that will be least loaded with it, or its
    home if that is about as good.  A node on which it would pause is its last choice.
    """
    room = {node.number: node for node in nodes}
    found: dict[JobId, int] = {}
    for one in sorted(leavers, key=lambda one: (-one.priority, -one.rss_bytes, one.job)):
        able = _fitting([room[number] for number in sorted(one.goals) if number in room], one, config)
        if not able:
            continue
        able = [node for node in able if node.number not in one.pauses_on] or able
        best = min(
            able, key=lambda node: (_load_with(node, one) - (WORTH if node.number == one.home else 0), node.number)
        )
        found[one.job] = best.number
        room[best.number] = replace(
            best, load=_load_with(best, one), mem_free_bytes=max(0, best.mem_free_bytes - one.rss_bytes)
        )
    return found


def takes_s(total_s: Mapping[JobId, float], goals: Mapping[JobId, int]) -> float:
    """Estimate how long all moves take: several run at once, but only a few to one node."""
    times = [total_s[job] for job in goals]
    to_each = [
        sum(total_s[job] for job, number in goals.items() if number == dest) / TO_ONE for dest in set(goals.values())
    ]
    return max([sum(times) / AT_ONCE, *to_each, *times], default=0.0)


def _load_with(node: Seen, one: Leaver) -> float:
    return node.load + one.load / node.capacity


def _fitting(nodes: list[Seen], one: Leaver, config: BalanceConfig) -> list[Seen]:
    """Return the nodes that keep their reserve with the job, or else those in which it fits with little to spare."""
    roomy = [node for node in nodes if has_room(node, one.rss_bytes, config)]
    return roomy or [node for node in nodes if node.mem_free_bytes - one.rss_bytes >= LEAST_FREE * node.mem_total_bytes]
