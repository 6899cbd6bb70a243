"""The time until a list has ended."""

import pytest

from omcore.decisions.time_left import time_left


def test_equal_tasks_end_after_their_rounds():
    assert time_left(80.0, 8, [5.0] * 4, waiting=40, places=4.0) == pytest.approx(105.0)


def test_the_last_tasks_end_when_the_youngest_does():
    assert time_left(80.0, 8, [2.0, 9.0], waiting=0, places=4.0) == pytest.approx(8.0)


def test_a_task_that_has_run_much_longer_than_the_ended_ones_is_not_about_to_end():
    assert time_left(1.6, 2, [60.0] * 4, waiting=0, places=4.0) == 60.0


def test_waiting_tasks_may_be_as_slow_as_the_running_ones():
    assert time_left(1.6, 2, [60.0] * 4, waiting=8, places=4.0) > 120.0


def test_a_waiting_task_takes_its_whole_time():
    assert time_left(80.0, 8, [9.9] * 64, waiting=1, places=64.0) >= 10.0
