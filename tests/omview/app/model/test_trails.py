"""Trails of CPU: means over steps, gaps where nothing was told, and jobs that go to another node."""

import pytest

from omcore.types import JobId, ProcDelta, ProcKey, ProcView
from omview.model.recent_usage import SPAN_S, Trail, Trails

JOB = JobId("3f9a0c4d5e6f7081")
ATLAS, BIRCH = ProcKey(1, 70, 5), ProcKey(2, 90, 6)


def proc(key: ProcKey, cpu: float, job: JobId | None = None) -> ProcView:
    return ProcView(key, 1, "ana", "R", cpu, 1, 1.0, 1, "x", "x", job=job, root=job is not None)


def test_means_are_those_of_the_steps() -> None:
    trail = Trail()
    trail.put(10.0, 100.0)
    trail.put(15.0, 50.0)
    trail.put(25.0, float("nan"))
    trail.put(41.0, 8.0)
    assert trail.means(0.0, 10.0, 5) == pytest.approx((None, 75.0, 50.0, None, 8.0))


def test_a_long_trail_keeps_what_is_drawn_and_little_more() -> None:
    trail, whole = Trail(), Trail()
    for second in range(2000):
        trail.put(float(second), float(second % 7))
        if second > 1600:
            whole.put(float(second), float(second % 7))
    start = 2000 - SPAN_S
    assert trail.means(start, 10.0, 30) == whole.means(start, 10.0, 30)
    assert len(trail._times) <= 2 * SPAN_S + 2
    trail.put(7.0, 1.0)  # the clock was set back
    assert trail.means(7.0, 1.0, 2) == (1.0, 1.0)


def test_a_job_keeps_its_trail_when_it_moves_and_others_are_forgotten() -> None:
    trails, known = Trails(), {ATLAS: proc(ATLAS, 80.0, JOB)}
    other = proc(ProcKey(1, 71, 5), 10.0)
    trails.take(ProcDelta((1, 2), (known[ATLAS], other), full=True), {}, 1000.0)
    known[other.key] = other
    trails.take(ProcDelta((1,), gone=(ATLAS, other.key)), known, 1100.0)
    there = proc(BIRCH, 40.0, JOB)
    trails.take(ProcDelta((2,), (there,)), {}, 1200.0)
    assert trails.columns(there, 3, 1300.0) == pytest.approx((80.0, None, 40.0))
    assert trails.columns(other, 3, 1300.0) == ()


def test_nothing_is_known_of_the_time_in_which_nothing_was_told() -> None:
    trails, busy = Trails(), proc(ATLAS, 80.0)
    known = {ATLAS: busy}
    trails.take(ProcDelta((1,), (busy,), full=True), {}, 900.0)
    trails.take(ProcDelta((1,)), known, 1000.0)
    trails.take(ProcDelta((1,), (busy,), full=True), known, 1100.0)  # another screen was looked at
    assert trails.columns(busy, 3, 1200.0) == pytest.approx((80.0, None, 80.0))
    trails.pause()
    assert trails.columns(busy, 3, 1400.0)[1:] == (None, None)
