"""The order of the rows of the Jobs screen.  Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping
from itertools import chain

from omcore.types import ClusterView, JobId, JobState, JobView
from omview.model.job_rows import is_news, list_of
from omview.model.workflows import Folded, folded

Key = tuple[float | str, ...]
ORDERS: dict[str, Callable[[JobView], Key] | None] = {
    "state": None,
    "age": lambda job: (job.state is JobState.ENDED, -job.ended_at, round(job.age_s / 60)),
    "name": lambda job: (job.name.casefold(),),
    "node": lambda job: (job.node,),
    "cpu": lambda job: (-round(job.cpu_percent or 0.0), -(job.cpu_s or 0.0) * (job.state is JobState.ENDED)),
    "mem": lambda job: (-(job.rss_bytes or job.peak_bytes or 0),),
}
"""The sort key of each column, in the order in which a key steps through them.  Equal rows are in that of `state`."""


def ordered(
    view: ClusterView,
    by: str = "state",
    now: float = 0.0,
    dismissed: Collection[str] = (),
    workflows: Mapping[JobId, Folded] = {},
    unfolded: Container[JobId] = (),
) -> list[JobView]:
    """Return all jobs in the order of a column, each list followed by its tasks.

    Each of the `workflows` is one row, which its jobs follow if it is `unfolded`.
    """
    tasks: dict[JobId, list[JobView]] = {job.id: [] for job in view.jobs if list_of(job) and not job.task_of}
    others: list[JobView] = []
    for job in folded(view.jobs, workflows.values()):
        tasks.get(job.task_of, others).append(job)
    others.sort(key=lambda job: (_place(job, is_news(job, now, dismissed)), job.name, job.id))
    if (key := ORDERS[by]) is not None:
        others.sort(key=key)
    found = []
    rows = (
        (row, *workflows[row.id].members) if row.id in workflows and row.id in unfolded else (row,) for row in others
    )
    for job in chain.from_iterable(rows):
        found.append(job)
        if job.id in tasks:
            found += sorted(tasks[job.id], key=lambda task: (len(task.name), task.name))  # LIST.9 before LIST.10
    return found


def _place(job: JobView, news: bool) -> tuple[float, ...]:
    """Return a job's place by its state.  It is stable during moves and between tasks, so that rows do not jump."""
    if job.state is JobState.DOUBT:
        return (0,)
    if job.state in (JobState.ENDED, JobState.LOST):
        return 1 if news else 6, -job.ended_at
    if job.queue is not None:
        return 2 if job.queue.is_list else 5, -job.wishes.priority, job.queue.submitted
    return (4 if job.frozen or job.state is JobState.STOPPED else 3,)
