"""The runner's end of a job that runs several tasks; see `omcore/scheduling/queue/series.py`."""

from __future__ import annotations

import contextlib
import time
from functools import cached_property

from omcore.errors import PodError
from omcore.jobs.context import JobContext
from omcore.jobs.info import checked_about
from omcore.jobs.runner.home_view import HomeView
from omcore.language.task_lines import as_typed
from omcore.pods.control.pod import Pod
from omcore.protocol.messages import NextTask, TaskDone
from omcore.types import JobId, NodeId, replace


class TaskRelay:
    """Passes the results of a series to its home, and the home's answers to its pod."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs, self._job = jobs, job
        self._exited = 0  # the latest task that the pod has reported

    @cached_property
    def _view(self) -> HomeView | None:
        return HomeView.of(self._jobs, self._job)

    def report(self, home: NodeId, result: TaskDone) -> None:
        """Report a task's result once its files are at home.  Otherwise the series closes, and the job's end says why.

        The same barrier lets the next task see all that was written until its place became free.
        """
        context, self._exited = self._jobs.context, result.task

        async def after_barrier(view: HomeView) -> None:
            if await view.is_right():
                context.post(home, result)

        if self._view:
            context.spawn(after_barrier(self._view))
        else:
            context.post(home, result)

    async def start_next(self, pod: Pod, home: NodeId, order: NextTask) -> None:
        """Start the task, or let the job end.  If the task does not start, the job's end tells its home so."""
        jobs = self._jobs
        settings, guest = jobs.context.settings, home != jobs.context.me
        closed = jobs.going_down or settings.drain or (guest and settings.guests_why_not)
        closed = closed or jobs.context.other_release(home) is not None
        with contextlib.suppress(PodError, OSError):
            has_started = await pod.next_task(replace(order, task=0) if closed else order)
            if has_started and guest and self._exited != order.task:  # a very short one has ended with that answer
                about = jobs.records.about(order.job)
                about = replace(about, name=order.name, command=as_typed(order.command) or about.command)
                jobs.records.write_about(order.job, replace(checked_about(about), noted=time.time()))
