"""Sees to it that a task with checkpoints either resumes or starts again, and never both.

A lost task counts as running for as long as its job can resume.  One that has failed keeps its checkpoints until it is
queued again.
"""

from __future__ import annotations

import contextlib

from omcore.errors import Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.scheduling.queue.queued import QueueServices
from omcore.types import JobId, TaskView


async def failed_task(shared: QueueServices, home: HomeJob) -> TaskView:
    """Return the failed task whose last run was this job; raises `Refused` if its list has gone on without it."""
    task = await _task_of(shared, home)
    if task is None or task.state != "failed":
        name = home.meta.name.rpartition(".")[0]
        raise Refused(f"{home.meta.name} is back in its list, and is not restored.", f"See: omview tasks {name}")
    return task


async def discard(home: HomeJob) -> None:
    """Give up the checkpoints of a task's ended job, if it has any; raises OSError."""
    if home.checkpoints and home.checkpoints.restorable:
        home.checkpoints.discard()


async def discard_outdated(shared: QueueServices, entry: JobId) -> None:
    """Give up the checkpoints of a list's tasks that were queued again."""
    for home in [home for home in shared.jobs.homes.values() if home.meta.task_of == entry and home.checkpoints]:
        task = await _task_of(shared, home)
        if task is None or task.state not in ("failed", "running"):
            with contextlib.suppress(OSError):  # `failed_task` refuses them, and they expire
                await discard(home)


def number_of(home: HomeJob) -> int:
    """Return the number of the task that a job of a list runs."""
    return int(home.meta.name.rpartition(".")[2])


async def _task_of(shared: QueueServices, home: HomeJob) -> TaskView | None:
    found = await shared.store.tasks(home.meta.task_of, number_of(home) - 1, None, 1)
    return next((task for task in found if task.job == home.id), None)
