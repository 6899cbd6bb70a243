"""Starts the next task in a pod that runs several; see `omcore/scheduling/queue/series.py`."""

from __future__ import annotations

import contextlib
import time

from omcore.errors import PodError
from omcore.jobs.context import JobContext
from omcore.jobs.info import checked_about
from omcore.jobs.runner.home_view import HomeView
from omcore.language.task_lines import as_typed
from omcore.pods.control.pod import Pod
from omcore.protocol.messages import NextTask, TaskDone
from omcore.types import NodeId, replace


async def report_task(jobs: JobContext, home: NodeId, result: TaskDone) -> None:
    """Report a task's result once its files are at home.  Otherwise the series closes, and the job's end says why."""
    if (view := HomeView.of(jobs, result.job)) is None or await view.is_right(outward=True):
        jobs.context.post(home, result)


async def start_next(jobs: JobContext, pod: Pod, home: NodeId, order: NextTask) -> None:
    """Start the task, or let the job end.  If the task does not start, the job's end tells its home so."""
    settings, guest = jobs.context.settings, home != jobs.context.me
    closed = jobs.going_down or settings.drain or (guest and settings.guests_why_not)
    closed = closed or jobs.context.other_release(home) is not None
    if order.task and (view := HomeView.of(jobs, order.job)):  # the task must see what others have written by now
        closed = closed or not await view.is_right()
    with contextlib.suppress(PodError, OSError):
        if await pod.next_task(replace(order, task=0) if closed else order) and guest:
            about = jobs.records.about(order.job)
            about = replace(about, name=order.name, command=as_typed(order.command) or about.command)
            jobs.records.write_about(order.job, replace(checked_about(about), noted=time.time()))
