"""Forecasts learn from the moves before."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.moves.driver.past_times import HALF_LIFE_S, MOST, MOST_PAIRS, NOTHING, DurationParts, Learned, PastTimes
from omcore.types import NodeId

A, B, C = NodeId("aa" * 32), NodeId("bb" * 32), NodeId("cc" * 32)
SMALL, LARGE = DurationParts(0.1, 0.02), DurationParts(0.1, 2.0)


def learn(seen: PastTimes, parts: DurationParts, took: float, now: float = 0.0) -> None:
    seen.learn((A, B), (parts, parts), (took, took), now)


def freeze(seen: PastTimes, parts: DurationParts, now: float = 0.0, source: NodeId = A, dest: NodeId = B) -> float:
    return seen.of((source, dest), now).freeze.of(parts)


def test_who_knows_nothing_expects_what_the_formulas_say() -> None:
    assert freeze(PastTimes(), SMALL) == pytest.approx(0.12)


def test_after_some_moves_the_next_is_expected_to_take_as_long() -> None:
    seen, got = PastTimes(), []
    for count in range(8):
        learn(seen, SMALL, 0.48, float(count))
        got.append(freeze(seen, SMALL, float(count)))
    assert got == sorted(got)
    assert 0.2 < got[0] < 0.3
    assert got[-1] == pytest.approx(0.48, rel=0.05)


def test_small_and_large_jobs_are_learned_each_by_its_own() -> None:
    seen = PastTimes()
    for count in range(12):
        learn(seen, SMALL, 0.1, float(count))  # faster than the formulas say
        learn(seen, LARGE, 6.0, float(count))  # and much slower
    assert freeze(seen, SMALL, 12.0) == pytest.approx(0.1, rel=0.25)
    assert freeze(seen, LARGE, 12.0) == pytest.approx(6.0, rel=0.1)
    assert freeze(seen, DurationParts(0.1, 1.0), 12.0) == pytest.approx(3.0, rel=0.2)  # one in between, never seen


def test_the_way_back_serves_until_something_went_there_itself() -> None:
    seen = PastTimes()
    learn(seen, SMALL, 1.0)
    assert freeze(seen, SMALL, 0.0, B, A) == freeze(seen, SMALL, 0.0, A, B)
    seen.learn((B, A), (SMALL, SMALL), (0.12, 0.12), 0.0)
    assert freeze(seen, SMALL, 0.0, B, A) == pytest.approx(0.12)
    assert freeze(seen, SMALL, 0.0, A, C) == pytest.approx(0.12)


def test_freeze_and_total_are_different_matters() -> None:
    seen = PastTimes()
    seen.learn((A, B), (SMALL, LARGE), (0.12, 9.0), 0.0)
    assert freeze(seen, SMALL) == pytest.approx(0.12)
    assert seen.of((A, B), 0.0).total.of(LARGE) > 3.0


def test_what_was_learned_fades() -> None:
    seen = PastTimes()
    for _ in range(20):
        learn(seen, SMALL, 0.48)
    assert freeze(seen, SMALL, HALF_LIFE_S) == pytest.approx(0.24, rel=0.1)
    assert freeze(seen, SMALL, 1e9) == pytest.approx(0.12)


def test_it_does_not_grow_without_bound() -> None:
    seen = PastTimes()
    for number in range(MOST_PAIRS + 10):
        seen.learn((NodeId(f"{number:064x}"), B), (SMALL, SMALL), (2.0, 2.0), 0.0)
    assert len(seen._pairs) == MOST_PAIRS
    assert seen.of((NodeId(f"{0:064x}"), B), 0.0) == NOTHING == Learned()


numbers = st.floats(allow_nan=True, allow_infinity=True)
times = st.floats(0, 1e9)


@given(st.lists(st.tuples(times, times, numbers, st.floats(-1e9, 1e9))))
def test_no_figures_break_it(moves: list[tuple[float, float, float, float]]) -> None:
    seen = PastTimes()
    for fixed, size, took, now in moves:
        learn(seen, DurationParts(fixed, size), took, now)
    found = seen.of((A, B), 0.0)
    for factor in (found.freeze.fixed, found.freeze.size, found.total.fixed, found.total.size):
        assert abs(factor) <= math.log(MOST)
