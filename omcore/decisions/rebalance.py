"""A plan for the whole cluster: which moves would help, and in which order, by the rules of the balancers.  Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from omcore.decisions import balancing_rules
from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.types import JobId, Rule, replace


class PlannedNode(msgspec.Struct, frozen=True):
    """A node that can give and take jobs.  `load` is per core and speed."""

    number: int
    load: float
    cores: float = 1.0
    speed: float = 1.0
    mem_total_bytes: int = 0
    mem_free_bytes: int = 0
    open: bool = True  # accepts guests
    leaves: bool = True  # jobs may leave automatically
    lstay: bool = False

    @property
    def capacity(self) -> float:
        """The node's power, in cores of speed 1."""
        return self.cores * self.speed


class RebalanceMove(msgspec.Struct, frozen=True):
    """One move, with the loads of both nodes before and after it."""

    job: JobId
    source: int
    dest: int
    rule: Rule
    gain_s: float | None
    source_loads: tuple[float, float]
    dest_loads: tuple[float, float]


def rebalance(
    nodes: Sequence[PlannedNode], jobs: dict[int, list[Candidate]], config: BalanceConfig, most: int
) -> tuple[list[RebalanceMove], list[PlannedNode]]:
    """Return the moves, most urgent first (memory, then gain), and the nodes after them.  No job moves twice.

    `jobs` maps a node's number to the jobs that run there.
    """
    now = {node.number: node for node in nodes}
    left = {number: list(there) for number, there in jobs.items()}
    steps: list[RebalanceMove] = []
    while len(steps) < most:
        found = _best(now, left, config)
        if found is None:
            break
        source, wish = found
        dest = _dest(now, wish)
        job, there = wish.job, now[dest]
        left[source.number].remove(job)
        now[source.number] = _with(source, job, -1)
        now[dest] = _with(there, job, +1)
        steps.append(
            RebalanceMove(
                job=job.id,
                source=source.number,
                dest=dest,
                rule=wish.rule,
                gain_s=wish.gain_s,
                source_loads=(source.load, now[source.number].load),
                dest_loads=(there.load, now[dest].load),
            )
        )
    return steps, [now[node.number] for node in nodes]


def evenness(nodes: Sequence[PlannedNode]) -> float | None:
    """Return the mean load divided by the highest, 0 to 1; None with fewer than two nodes or no load."""
    loads = [node.load for node in nodes]
    if len(loads) < 2 or max(loads) < 0.05:
        return None
    return sum(loads) / len(loads) / max(loads)


def _best(
    now: dict[int, PlannedNode], left: dict[int, list[Candidate]], config: BalanceConfig
) -> tuple[PlannedNode, balancing_rules.MoveProposal] | None:
    best: tuple[PlannedNode, balancing_rules.MoveProposal] | None = None
    rank = (False, 0.0)
    seen = {number: _seen(node) for number, node in now.items()}
    for node in now.values():
        there = left.get(node.number, [])
        if not node.leaves or not there:
            continue
        here, others = _here(node), [other for number, other in seen.items() if number != node.number]
        if balancing_rules.is_short(here, 0, config):
            wish = balancing_rules.by_memory(here, 0, there, others, config)
        else:
            wish = balancing_rules.by_load(here, node.load, there, others, config)
        if wish is not None and (best is None or (wish.rule is Rule.USHER, wish.gain_s or 0.0) > rank):
            best, rank = (node, wish), (wish.rule is Rule.USHER, wish.gain_s or 0.0)
    return best


def _dest(now: dict[int, PlannedNode], wish: balancing_rules.MoveProposal) -> int:
    """Choose a move's destination: the first proposed if memory is short, else the least loaded with the job added."""
    if wish.rule is Rule.USHER:
        return wish.options[0].number
    return min(wish.options, key=lambda one: (one.load + wish.job.load / now[one.number].capacity, one.number)).number


def _with(node: PlannedNode, job: Candidate, sign: int) -> PlannedNode:
    return replace(
        node,
        load=max(0.0, node.load + sign * job.load / node.capacity),
        mem_free_bytes=max(0, node.mem_free_bytes - sign * job.rss_bytes),
    )


def _here(node: PlannedNode) -> Here:
    return Here(node.number, node.cores, node.speed, node.mem_total_bytes, node.mem_free_bytes, lstay=node.lstay)


def _seen(node: PlannedNode) -> Seen:
    return Seen(
        node.number,
        node.load,
        age_s=0.0,
        cores=node.cores,
        speed=node.speed,
        mem_total_bytes=node.mem_total_bytes,
        mem_free_bytes=node.mem_free_bytes,
        open=node.open,
    )
