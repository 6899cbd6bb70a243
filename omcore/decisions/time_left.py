"""Estimates when a list of tasks will have ended.  Pure."""

from __future__ import annotations

from collections.abc import Sequence


def time_left(took_s: float, done: int, ages_s: Sequence[float], *, waiting: int, places: float) -> float:
    """Return the seconds that remain, after `done` > 0 tasks have taken `took_s` in all.

    `ages_s` are those of the running tasks, and `places` is how many usually run at once.  Short tasks end first, so
    the mean of the ended ones is too low.  A task that is older than that is expected to run as long again, and counts
    towards the mean of those that wait.
    """
    usual_s = took_s / done
    overdue = [2 * age for age in ages_s if age > usual_s]
    mean_s = (took_s + sum(overdue)) / (done + len(overdue))
    rests = [age if age > usual_s else mean_s - age for age in ages_s]
    queue_s = mean_s * (waiting / max(1.0, places) + 0.5) if waiting else 0.0
    return max(queue_s, mean_s * bool(waiting), *rests)
