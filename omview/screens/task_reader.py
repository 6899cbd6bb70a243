"""Reads the tasks of the list under the cursor, at a cost that does not grow with the list."""

from __future__ import annotations

from functools import partial

from textual.worker import Worker

from omcore.errors import OmError
from omcore.types import JobId, JobView, QueueView, TaskState, TaskView, replace
from omview.model.cluster import since
from omview.model.job_rows import KnownTasks, first_shown, list_of
from omview.screens.base import OmScreen
from omview.widgets.draw_context import DrawContext

MOST_TASKS, MOST_FAILED = 1000, 250
SHORT_S, LONG_S = 0.9, 5.0  # between two readings; in a long list the engine may have to search a million tasks


class TaskReader:
    """Holds what is known of one list, and reads it again when its counts have changed."""

    def __init__(self, screen: OmScreen) -> None:
        self._screen = screen
        self._job, self._known, self._read_at = JobId(""), KnownTasks(), 0.0
        self._counts: QueueView | None = None
        self._reading: Worker[None] | None = None

    def known(self, job: JobView, look: DrawContext) -> KnownTasks:
        """Return the tasks that were read last; nothing if `job` is no list."""
        if (queue := list_of(job)) is None:
            return KnownTasks()
        if job.id != self._job:
            self._job, self._known, self._counts = job.id, KnownTasks(), None
        counts, idle = replace(queue, left_s=None), self._reading is None or self._reading.is_finished
        pause_s = LONG_S if queue.total > MOST_TASKS or self._known.trouble else SHORT_S
        outdated = (counts != self._counts or self._known.trouble) and since(self._read_at, look.now) >= pause_s
        if look.live and (self._counts is None or (idle and outdated)):
            self._counts, self._read_at = counts, look.now
            self._reading = self._screen.run_worker(partial(self._read, job.id, queue), group="tasks", exclusive=True)
        return self._known

    async def _read(self, job: JobId, queue: QueueView) -> None:
        try:
            after = first_shown(queue.ended, queue.total, MOST_TASKS, 100)
            tasks = await self._some(job, None, after, min(queue.total, MOST_TASKS))
            failed = tuple(task for task in tasks if task.state == "failed")
            if len(failed) < queue.failed:
                failed = await self._some(job, "failed", 0, min(queue.failed, MOST_FAILED))
            self._known = KnownTasks(tasks, failed)
        except OmError as error:
            self._known = KnownTasks(trouble=error.text)
        self._screen.redraw()

    async def _some(self, job: JobId, state: TaskState | None, after: int, most: int) -> tuple[TaskView, ...]:
        found = []
        async for task in self._screen.om.feed.client.tasks(job, state, after):
            found.append(task)
            if len(found) == most:
                break
        return tuple(found)
