"""Load figures, the two rules, opportunity cost: what should go where, and why not."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.decisions.balancing_rules import by_load, by_memory, is_short
from omcore.decisions.choose_node import by_opportunity
from omcore.decisions.config import BalanceConfig
from omcore.decisions.drain import Leaver, spread
from omcore.decisions.explain import weigh
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.decisions.load import LoadFilters
from omcore.errors import ConfigError
from omcore.types import JobId, Rule, Thought, replace
from omcore.types.balance import FileUse

CONFIG = BalanceConfig()
GIB = 1 << 30
HERE = Here(0)


def job(number: int = 1, **facts: object) -> Candidate:
    return replace(Candidate(JobId(f"{number:032x}"), cpu_s=100.0), **facts)  # type: ignore[arg-type]


def node(number: int, load: float = 0.0, **facts: object) -> Seen:
    return replace(Seen(number, load, age_s=1.0), **facts)  # type: ignore[arg-type]


def thoughts(wish_for: Candidate, load: float, *nodes: Seen, beside: Candidate | None = None) -> dict[int, Thought]:
    wish = by_load(HERE, load, [wish_for] if beside is None else [wish_for, beside], nodes, CONFIG)
    assert wish is not None
    return {one.node: one.thought for one in wish.considered}


def test_local_falls_at_once_and_rises_slowly_export_the_other_way_round() -> None:
    filters = LoadFilters()
    filters.feed(8.0)
    assert (filters.local, filters.export) == (3.0, 8.0)
    filters.feed(0.0)
    assert (filters.local, filters.export) == (0.0, 7.0)


def test_idleness_is_believed_after_four_seconds() -> None:
    filters = LoadFilters()
    filters.feed(1.0)
    for _ in range(4):
        filters.feed(0.0)
    assert filters.export == pytest.approx(0.586, abs=0.001)


@given(st.lists(st.floats(0, 1000), min_size=1, max_size=50))
def test_local_never_exceeds_export(loads: list[float]) -> None:
    filters = LoadFilters()
    for load in loads:
        filters.feed(load)
        assert 0 <= filters.local <= max(loads) + 1e-9
        assert filters.local <= filters.export + 1e-9


@pytest.mark.parametrize("margin", [0.5, 0.99, 2.01, float("nan"), float("inf")])
def test_a_margin_that_moves_for_ever_or_never_is_refused(margin: float) -> None:
    with pytest.raises(ConfigError) as refused:
        BalanceConfig(margin=margin)
    assert "balance.margin" in refused.value.text


@pytest.mark.parametrize("key", ["bandwidth", "out_most", "in_most", "asks_most", "answer_s", "reserve_s"])
def test_zero_is_refused_where_nothing_would_work(key: str) -> None:
    with pytest.raises(ConfigError) as refused:
        BalanceConfig(**{key: 0})  # type: ignore[arg-type]
    assert key in refused.value.text


def test_usher_thresholds_the_wrong_way_round_are_refused() -> None:
    with pytest.raises(ConfigError):
        BalanceConfig(usher_free=0.2, usher_until=0.15)


def test_a_job_goes_only_where_the_margin_is_kept() -> None:
    nodes = node(1, 0.75), node(2, 0.65)
    found = thoughts(job(), 2.0, *nodes)  # 2.0 > 0.65 + 1.3
    assert found == {1: Thought.BUSY, 2: Thought.ACCEPTABLE}


def test_a_difference_of_one_job_moves_nothing() -> None:
    assert by_load(HERE, 2.0, [job()], [node(1, 1.0)], CONFIG) is None


def test_a_job_younger_than_the_move_is_worth_stays() -> None:
    """Age rule: age * (n - m) > cost; here n = 2, m = 1, cost 0.3 s."""
    assert by_load(HERE, 2.0, [job(cpu_s=0.29)], [node(1)], CONFIG) is None
    assert by_load(HERE, 2.0, [job(cpu_s=0.31)], [node(1)], CONFIG) is not None


def test_a_bigger_job_must_be_older() -> None:
    size = int(10 * CONFIG.bandwidth)  # 10 s
    assert by_load(HERE, 2.0, [job(cpu_s=10.2, rss_bytes=size)], [node(1)], CONFIG) is None
    assert by_load(HERE, 2.0, [job(cpu_s=10.4, rss_bytes=size)], [node(1)], CONFIG) is not None


def test_the_job_that_gains_most_goes() -> None:
    young, old = job(1, cpu_s=5.0), job(2, cpu_s=50.0)
    wish = by_load(HERE, 3.0, [young, old], [node(1)], CONFIG)
    assert wish is not None
    assert wish.job is old
    assert wish.gain_s == pytest.approx(50.0 * (3.0 - 1.0) - 0.3)


def test_an_idle_core_elsewhere_gains_nothing_where_cores_are_free_here() -> None:
    here = Here(0, cores=4)
    assert by_load(here, 1.0, [job()], [node(1, 0.0, cores=4)], CONFIG) is None


def test_a_faster_node_is_worth_going_to() -> None:
    wish = by_load(HERE, 1.0, [job()], [node(1, 0.0, speed=2.0)], CONFIG)
    assert wish is not None
    assert wish.gain_s == pytest.approx(100.0 * (1 - 0.5) - 0.3)


def test_a_slow_node_is_not() -> None:
    assert by_load(HERE, 2.0, [job()], [node(1, 0.0, speed=0.5)], CONFIG) is None


@pytest.mark.parametrize(
    "held",
    [
        job(pinned="locked"),
        job(load=0.1),
        job(moved_s=4.9),
        job(moves_left=0),
        job(forbidden=frozenset({1})),
        job(allowed=frozenset({2})),
    ],
    ids=["pinned", "idle", "just came", "moved enough", "forbidden", "not allowed"],
)
def test_what_may_not_go_stays(held: Candidate) -> None:
    assert by_load(HERE, 5.0, [held], [node(1)], CONFIG) is None


def test_a_node_that_keeps_its_own_lets_guests_go() -> None:
    keeps = replace(HERE, lstay=True)
    assert by_load(keeps, 5.0, [job()], [node(1)], CONFIG) is None
    assert by_load(keeps, 5.0, [job(guest=True)], [node(1)], CONFIG) is not None
    assert by_load(replace(HERE, stay=True), 5.0, [job(guest=True)], [node(1)], CONFIG) is None


def test_why_each_node_was_not_taken() -> None:
    small = node(2, 0.0, mem_total_bytes=GIB, mem_free_bytes=GIB // 4)
    found = thoughts(
        job(rss_bytes=GIB // 2, forbidden=frozenset({3})),
        3.0,
        node(1),
        small,
        node(3),
        node(4, open=False, why_not="no CRIU"),
        node(5, 2.5),
    )
    assert found == {
        1: Thought.ACCEPTABLE,
        2: Thought.NO_ROOM,
        3: Thought.NOT_ALLOWED,
        4: Thought.CLOSED,
        5: Thought.BUSY,
    }


def test_memory_is_short_below_a_tenth_or_where_processes_wait_for_it() -> None:
    full = Here(0, mem_total_bytes=100, mem_free_bytes=9)
    assert is_short(full, 0, CONFIG)
    assert not is_short(full, 1, CONFIG)  # something is leaving
    assert is_short(replace(full, mem_free_bytes=50, mem_wait_percent=6.0), 0, CONFIG)
    assert not is_short(replace(full, mem_free_bytes=50, mem_wait_percent=None), 0, CONFIG)
    assert not is_short(HERE, 0, CONFIG)  # not known: decides nothing


def roomy(number: int, free: int) -> Seen:
    return node(number, 9.0, mem_total_bytes=100, mem_free_bytes=free)


SHORT = Here(0, mem_total_bytes=100, mem_free_bytes=5)


def test_the_smallest_job_that_frees_enough_goes_where_it_fits_best_whatever_the_load() -> None:
    jobs = [job(1, rss_bytes=4), job(2, rss_bytes=12), job(3, rss_bytes=40)]
    wish = by_memory(SHORT, 0, jobs, [roomy(1, 90), roomy(2, 30), roomy(3, 26)], CONFIG)
    assert wish is not None
    assert wish.rule is Rule.USHER
    assert wish.job is jobs[1]
    assert [option.number for option in wish.options] == [2, 1]  # 26 - 12 would leave it less than 15


def test_memory_that_falls_fast_is_short_a_little_sooner() -> None:
    here = Here(0, mem_total_bytes=100, mem_free_bytes=13, mem_falling_bps=1.0)
    assert is_short(here, 0, CONFIG)
    assert not is_short(replace(here, mem_falling_bps=0.5), 0, CONFIG)
    assert not is_short(replace(here, mem_free_bytes=16, mem_falling_bps=50.0), 0, CONFIG)  # a leap is no want


def test_no_job_leaves_whose_image_does_not_fit_beside_it() -> None:
    jobs, there = [job(1, rss_bytes=4), job(2, rss_bytes=12)], [roomy(1, 90)]
    tight = replace(SHORT, image_room_bytes=5)
    wish = by_memory(tight, 0, jobs, there, CONFIG)
    assert wish is not None
    assert wish.job is jobs[0]
    assert by_memory(tight, 4, jobs, there, CONFIG) is None  # another one is leaving


def test_where_no_job_frees_enough_the_largest_goes() -> None:
    jobs = [job(1, rss_bytes=4), job(2, rss_bytes=6)]
    wish = by_memory(SHORT, 0, jobs, [roomy(1, 90)], CONFIG)
    assert wish is not None
    assert wish.job is jobs[1]


def test_nobody_is_filled_beyond_what_he_should_keep_free() -> None:
    assert by_memory(SHORT, 0, [job(rss_bytes=12)], [roomy(1, 26)], CONFIG) is None


def test_opportunity_cost_prefers_the_node_whose_scarce_thing_rises_least() -> None:
    full = node(1, 0.0, mem_total_bytes=100, mem_free_bytes=30)
    busy = node(2, 1.0, mem_total_bytes=100, mem_free_bytes=95)
    heavy, light = job(rss_bytes=20), job(rss_bytes=1)
    assert [one.number for one in by_opportunity(heavy, [full, busy], 16, 3.0)] == [2, 1]
    assert [one.number for one in by_opportunity(light, [full, busy], 16, 3.0)] == [1, 2]


def test_of_two_jobs_the_one_with_more_priority_goes_to_the_better_place_and_stays_where_memory_is_short() -> None:
    plain, dear = job(1, cpu_s=500.0, rss_bytes=GIB // 4), job(2, cpu_s=50.0, rss_bytes=GIB // 4, priority=1)
    wish = by_load(HERE, 3.0, [plain, dear], [node(1)], CONFIG)
    assert wish is not None
    assert wish.job is dear
    full = Here(0, mem_total_bytes=4 * GIB, mem_free_bytes=GIB // 4)
    there = node(1, mem_total_bytes=8 * GIB, mem_free_bytes=8 * GIB)
    for order in ([plain, dear], [dear, plain]):
        wish = by_memory(full, 0, order, [there], CONFIG)
        assert wish is not None
        assert wish.job is plain


def test_a_job_that_should_stay_near_its_files_leaves_only_for_want_of_memory() -> None:
    near = job(1, near_files=True, rss_bytes=GIB)
    assert by_load(HERE, 9.0, [near], [node(1)], CONFIG) is None
    full = Here(0, mem_total_bytes=4 * GIB, mem_free_bytes=GIB // 4)
    assert by_memory(full, 0, [near], [node(1, mem_total_bytes=8 * GIB, mem_free_bytes=8 * GIB)], CONFIG) is not None


def test_a_job_that_mostly_uses_its_files_goes_only_to_a_node_that_has_them():
    busy = job(files=FileUse(wait_s=1.5, direct=frozenset({0, 2})))
    assert by_load(HERE, 9.0, [busy], [node(1)], CONFIG) is None
    assert "wait for its home's files" in weigh(HERE, 9.0, [busy], [node(1)], CONFIG, Rule.BALANCE)[0].why
    assert thoughts(busy, 9.0, node(1), node(2)) == {1: Thought.NO_GAIN, 2: Thought.ACCEPTABLE}


def test_the_waits_for_files_count_against_the_gain():
    def gain_s(wait_s, direct):
        wish = by_load(HERE, 1.5, [job(files=FileUse(wait_s, frozenset(direct)))], [node(1)], CONFIG)
        return wish and wish.gain_s

    assert gain_s(0.2, {0}) == pytest.approx(gain_s(0.0, {0}) - 20)
    assert gain_s(0.6, {0}) is None
    assert gain_s(0.6, {1}) == pytest.approx(gain_s(0.0, {1}) + 60)  # a guest that can come home


def test_not_even_want_of_memory_sends_a_job_where_it_cannot_have_its_files():
    bound = job(rss_bytes=GIB, files=FileUse(closed=frozenset({1})))
    roomy = [node(number, mem_total_bytes=8 * GIB, mem_free_bytes=8 * GIB) for number in (1, 2)]
    full = Here(0, mem_total_bytes=4 * GIB, mem_free_bytes=GIB // 4)
    assert [one.number for one in by_memory(full, 0, [bound], roomy, CONFIG).options] == [2]
    assert thoughts(bound, 9.0, *roomy) == {1: Thought.CLOSED, 2: Thought.ACCEPTABLE}


def test_a_drain_sends_a_job_where_it_would_pause_only_if_it_must():
    leaver = Leaver(JobId("a"), 1.0, 0, 0, frozenset({1, 2}), pauses_on=frozenset({1}))
    assert spread([leaver], [node(1), node(2, 3.0)], CONFIG) == {"a": 2}
    assert spread([leaver], [node(1)], CONFIG) == {"a": 1}
