"""A job that must be gone before the machine is: ways, patience, and when nothing will change."""

from __future__ import annotations

import pytest

from omcore.decisions.before_shutdown import LEAST_FREEZE_S, WAYS, may_change, most_freeze_s, ways
from omcore.types import Check, Forecast, JobId, MovePlan

ME = 1


def plan(*codes: str, own: str = "") -> MovePlan:
    """Nodes 2, 3 ... that refuse for these reasons."""
    targets = tuple(
        Forecast(number, False, 0.0, 0.0, 0.0, 0, 1.0, "", checks=(Check(False, True, code, "no"),))
        for number, code in enumerate(codes, 2)
    )
    return MovePlan(JobId("a" * 32), ME, 0, targets, (Check(False, True, own, "no"),) if own else ())


def test_each_try_begins_with_another_way_and_none_is_left_out() -> None:
    assert [ways(tries)[0] for tries in range(len(WAYS) + 1)] == [*WAYS, WAYS[0]]
    assert all(sorted(map(repr, ways(tries))) == sorted(map(repr, WAYS)) for tries in range(4))


def test_a_job_may_stand_still_for_half_of_the_time_that_is_left() -> None:
    assert most_freeze_s(60.0) == 30.0
    assert most_freeze_s(3.0) == LEAST_FREEZE_S


@pytest.mark.parametrize(
    ("found", "changes"),
    [
        (plan(), False),
        (plan("file_missing", "no_guests"), False),
        (plan("file_missing", "no_answer"), True),
        (plan("lost"), True),
        (plan("no_answer", own="locked"), False),
        (plan(own="moving"), True),
    ],
)
def test_only_what_may_be_otherwise_in_a_moment_is_waited_for(found: MovePlan, changes: bool) -> None:
    assert may_change(found, ME, set()) is changes


def test_nobody_waits_for_a_node_that_is_off_for_long() -> None:
    assert not may_change(plan("lost"), ME, {2})
    assert may_change(plan("lost", "lost"), ME, {2})
