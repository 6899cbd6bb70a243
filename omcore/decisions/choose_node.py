"""Chooses which of the nodes that could take a job the balancer asks first.  Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from random import Random

from omcore.decisions.balancing_rules import MoveProposal
from omcore.decisions.facts import Candidate, Seen
from omcore.types import Thought

EVEN = 0.1  # tolerance when comparing a load with the average


def at_random(proposal: MoveProposal, own_load: float, coming: Counter[int], rng: Random) -> list[Seen]:
    """Return a job's possible destinations in random order, because all balancers would choose the least loaded one.

    Nodes that stay below the average come first: one filled above it would only have to send a job on.  Then come
    those with the fewest jobs `coming` from here, so that no node idles while another gets its second.
    """
    options = list(proposal.options)
    rng.shuffle(options)
    loads = [one.load for one in proposal.considered if one.thought is not Thought.CLOSED]
    average = (sum(loads) + own_load) / (len(loads) + 1)
    options.sort(key=lambda node: coming[node.number] / node.capacity)
    return sorted(options, key=lambda node: node.load + proposal.job.load / node.capacity > average + EVEN)


def by_opportunity(job: Candidate, options: Sequence[Seen], nodes: int, most_load: float) -> list[Seen]:
    """Return the candidate nodes sorted by how much the job would raise their price, lowest first.

    After Amir, Awerbuch, Barak, Borgstrom and Keren (TPDS 11:760, 2000): a node's price is the sum over its resources
    of n ** utilisation, n being the number of nodes, so that a resource gets expensive before it is used up.  How much
    CPU could be used is not known; the highest load in sight counts as full.
    """
    base, full = max(2, nodes), max(1.0, most_load)

    def rise(node: Seen) -> float:
        adds = job.load / node.capacity
        price = _rise(base, node.load / full, adds / full)
        if node.mem_total_bytes > 0:
            used = 1 - node.mem_free_bytes / node.mem_total_bytes
            price += _rise(base, used, job.rss_bytes / node.mem_total_bytes)
        return price

    return sorted(options, key=rise)


def _rise(base: int, used: float, adds: float) -> float:
    return float(base ** min(used + adds, 8.0) - base ** min(used, 8.0))
