"""The best places to start something: fast, roomy, open; here among equals, and no herd."""

from __future__ import annotations

from random import Random

from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Seen
from omcore.decisions.start_nodes import places
from omcore.types import replace

GIB = 1 << 30
CONFIG = BalanceConfig()


def node(number: int, load: float = 0.0, **facts: object) -> Seen:
    return replace(Seen(number, load, 1.0), **facts)  # type: ignore[arg-type]


def best(*nodes: Seen, here: int = 0, mem: int = 0, seed: int = 1) -> list[int]:
    return [seen.number for seen, _ in places(nodes, here, mem, CONFIG, Random(seed))]


def test_where_a_job_would_run_fastest_comes_first() -> None:
    idle_but_slow, busy_but_fast = node(1, 0.0, speed=0.4), node(2, 0.5, speed=2.0)
    assert best(idle_but_slow, node(3, 1.0), busy_but_fast) == [2, 3, 1]


def test_a_node_with_a_free_core_is_as_good_as_an_idle_one() -> None:
    chosen = {best(node(1, 0.0, cores=4.0), node(2, 0.5, cores=4.0), seed=seed)[0] for seed in range(20)}
    assert chosen == {1, 2}


def test_here_is_first_among_equals_only() -> None:
    assert best(node(1), node(2), node(3), here=2)[0] == 2
    assert best(node(1), node(2, 0.5), here=2) == [1, 2]


def test_closed_nodes_and_those_without_room_are_none() -> None:
    roomy = {"mem_total_bytes": 4 * GIB, "mem_free_bytes": 3 * GIB}
    assert best(node(1, open=False), node(2, **roomy), node(3), mem=2 * GIB) == [2]
    assert best(node(2, **roomy), mem=3 * GIB) == []  # it would be left with less than it needs to stay well
    assert best() == []
