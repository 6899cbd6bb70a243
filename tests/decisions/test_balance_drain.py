"""Where the jobs of a node go that is to be empty: spread, fitting, home where that is as good."""

from __future__ import annotations

import pytest

from omcore.decisions.config import BalanceConfig
from omcore.decisions.drain import Leaver, spread, takes_s
from omcore.decisions.facts import Seen
from omcore.types import JobId, replace

CONFIG = BalanceConfig()
GIB = 1 << 30


def leaver(number: int, *goals: int, **facts: object) -> Leaver:
    base = Leaver(JobId(f"{number:032x}"), 1.0, 0, 9, frozenset(goals))
    return replace(base, **facts)  # type: ignore[arg-type]


def node(number: int, load: float = 0.0, free: int = 0, total: int = 0) -> Seen:
    return Seen(number, load, 1.0, mem_total_bytes=total, mem_free_bytes=free)


def goals(leavers: list[Leaver], *nodes: Seen) -> list[int | None]:
    found = spread(leavers, nodes, CONFIG)
    return [found.get(one.job) for one in leavers]


def test_jobs_are_spread_and_not_all_sent_to_the_emptiest_node() -> None:
    found = goals([leaver(n, 1, 2) for n in range(6)], node(1), node(2, 0.5))
    assert sorted(found, key=str) == [1, 1, 1, 2, 2, 2]


def test_a_job_goes_home_where_home_is_about_as_good() -> None:
    assert goals([leaver(1, 1, 2, home=2)], node(1), node(2, 0.2)) == [2]
    assert goals([leaver(1, 1, 2, home=2)], node(1), node(2, 0.3)) == [1]


def test_what_fits_nowhere_goes_nowhere_and_takes_no_room_from_others() -> None:
    big, small = leaver(1, 1, rss_bytes=4 * GIB), leaver(2, 1, rss_bytes=GIB)
    assert goals([big, small], node(1, free=4 * GIB, total=8 * GIB)) == [None, 1]


def test_room_is_counted_down() -> None:
    two = [leaver(n, 1, rss_bytes=GIB) for n in (1, 2)]
    assert goals(two, node(1, free=2 * GIB, total=4 * GIB)) == [1, None]


def test_a_node_gives_up_its_reserve_only_if_no_other_has_room() -> None:
    large, equal = leaver(1, 1, 2, rss_bytes=87 * GIB), node(1, free=98 * GIB, total=100 * GIB)
    assert goals([large], equal) == [1]
    assert goals([large], equal, replace(node(2, free=200 * GIB, total=200 * GIB), load=9.0)) == [2]


def test_the_most_important_and_the_largest_choose_first() -> None:
    large, small, dear = leaver(1, 1, rss_bytes=2 * GIB), leaver(2, 1, rss_bytes=GIB), leaver(3, 1, rss_bytes=GIB)
    one_fits = node(1, free=3 * GIB, total=8 * GIB)
    assert goals([small, large], one_fits) == [None, 1]
    assert goals([large, replace(dear, priority=1)], one_fits) == [None, 1]


def test_only_nodes_that_were_asked_and_would_take_it() -> None:
    assert goals([leaver(1), leaver(2, 7)], node(1)) == [None, None]


@pytest.mark.parametrize(
    ("count", "nodes", "length"), [(1, 1, 1.0), (4, 1, 1.0), (8, 1, 2.0), (8, 2, 1.0), (16, 2, 2.0)]
)
def test_how_long_it_takes_counts_what_moves_at_once(count: int, nodes: int, length: float) -> None:
    found = {JobId(str(n)): n % nodes for n in range(count)}
    assert takes_s(dict.fromkeys(found, 1.0), found) == length
    assert takes_s({}, {}) == 0
