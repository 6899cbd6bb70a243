"""Opportunity cost: a choice among several good nodes.

After Amir, Awerbuch, Barak, Borgstrom and Keren (TPDS 11:760, 2000): a node's price is the sum over its resources of
n ** utilisation, n being the number of nodes, so that a resource gets expensive before it is used up.  How much CPU
could be used is not known; the highest load in sight counts as full.
"""

from __future__ import annotations

from collections.abc import Sequence

from omcore.scheduling.decisions.facts import Candidate, Seen


def by_opportunity(job: Candidate, options: Sequence[Seen], nodes: int, most_load: float) -> list[Seen]:
    """Return the candidate nodes sorted by how much the job would raise their price, lowest first."""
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
