"""The whole cluster at once: which moves would help, in which order, and what is true after them."""

from __future__ import annotations

from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate
from omcore.decisions.rebalance import PlannedNode, evenness, rebalance
from omcore.types import JobId, Rule, replace

CONFIG = BalanceConfig()
GIB = 1 << 30


def jobs(count: int, cpu_s: float = 100.0, **facts: object) -> list[Candidate]:
    made = [Candidate(JobId(f"{n:032x}"), cpu_s=cpu_s) for n in range(count)]
    return [replace(one, **facts) for one in made]  # type: ignore[arg-type]


def test_eight_jobs_on_one_of_four_nodes_are_spread_evenly() -> None:
    nodes = [PlannedNode(1, 8.0), PlannedNode(2, 0.0), PlannedNode(3, 0.0), PlannedNode(4, 0.0)]
    steps, after = rebalance(nodes, {1: jobs(8)}, CONFIG, 100)
    assert [node.load for node in after] == [2.0, 2.0, 2.0, 2.0]
    assert len(steps) == 6
    assert len({step.job for step in steps}) == 6
    assert steps[0].source_loads == (8.0, 7.0)
    assert steps[0].dest_loads == (0.0, 1.0)
    assert evenness(nodes) == 0.25
    assert evenness(after) == 1.0


def test_nothing_is_proposed_that_nodes_would_not_do_by_themselves() -> None:
    for nodes, there in (
        ([PlannedNode(1, 2.0), PlannedNode(2, 1.0)], jobs(2)),  # a difference of one job
        ([PlannedNode(1, 8.0), PlannedNode(2, 0.0)], jobs(8, cpu_s=0.04)),  # too young to win their move back
        ([PlannedNode(1, 8.0), PlannedNode(2, 0.0, open=False)], jobs(8)),
        ([PlannedNode(1, 8.0, leaves=False), PlannedNode(2, 0.0)], jobs(8)),
        ([PlannedNode(1, 8.0, lstay=True), PlannedNode(2, 0.0)], jobs(8)),
        ([PlannedNode(1, 8.0), PlannedNode(2, 0.0)], jobs(8, pinned="locked")),
        ([PlannedNode(1, 8.0), PlannedNode(2, 0.0)], jobs(8, forbidden=frozenset({2}))),
        ([PlannedNode(1, 8.0)], jobs(8)),
    ):
        assert rebalance(nodes, {1: there}, CONFIG, 100)[0] == []


def test_a_limit_keeps_the_best_moves_and_memory_comes_first() -> None:
    full = PlannedNode(3, 0.5, mem_total_bytes=4 * GIB, mem_free_bytes=GIB // 8)
    roomy = PlannedNode(2, 0.0, mem_total_bytes=8 * GIB, mem_free_bytes=8 * GIB)
    big = Candidate(JobId("f" * 32), 0.5, rss_bytes=GIB)
    crowded = PlannedNode(1, 8.0, mem_total_bytes=4 * GIB, mem_free_bytes=GIB)
    (step,), _ = rebalance([crowded, roomy, full], {1: jobs(8), 3: [big]}, CONFIG, 1)
    assert (step.job, step.source, step.dest, step.rule) == (big.id, 3, 2, Rule.USHER)


def test_evenness_of_nothing_is_not_known() -> None:
    assert evenness([PlannedNode(1, 1.0)]) is None
    assert evenness([PlannedNode(1, 0.0), PlannedNode(2, 0.0)]) is None
