"""What every job and list in the queue has: its settings, its counts, and a row in `omview jobs`."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import NamedTuple, get_args

import msgspec

from omcore.checkpoints.saved.suspension import Suspensions
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.registry import Jobs
from omcore.jobs.start import JobStarter
from omcore.jobs.store import new_job_id
from omcore.language.placeholders import filled
from omcore.scheduling.queue import series
from omcore.scheduling.queue.dispatch import Demand, Dispatcher, Waiter
from omcore.scheduling.queue.entries import Entries
from omcore.scheduling.queue.store import QueueStore, Settings
from omcore.types import (
    JobId,
    JobState,
    JobView,
    Movable,
    QueueView,
    TaskState,
    replace,
)
from omcore.types.queue import MOST_TASKS
from omcore.types.workflows import BatchView, Workflow


class QueueServices(NamedTuple):
    """The engine components and callbacks that all entries of a queue share."""

    jobs: Jobs
    settings: JobSettings
    starter: JobStarter
    suspensions: Suspensions
    store: QueueStore
    dispatcher: Dispatcher
    room_bytes: Callable[[int], float]  # returns the unused storage quota of a uid
    remove: Callable[[JobId], None]
    series: dict[JobId, series.Series]
    entries: Entries[Queued]
    changed: Callable[[Queued], None]  # to be called when an entry's settings or its ready jobs have changed


def demand_of(settings: Settings) -> Demand:
    """Return what each job of an entry needs."""
    demand = Demand(settings.actor, settings.request, settings.wishes, settings.on)
    return demand._replace(whole_node=settings.whole_node, gpu_type=settings.gpu_type)


class Queued(Waiter):
    """A queued job or task list, which has a row in `omview jobs` but no process."""

    def __init__(self, shared: QueueServices, settings: Settings, counts: dict[TaskState, int]) -> None:
        super().__init__(shared.jobs.context.now())
        self._shared, self._context, self.settings = shared, shared.jobs.context, settings
        self.counts = Counter(counts)
        self.running: dict[int, HomeJob] = {}
        self.size_bytes = 0
        self._starting = 0  # tasks that are being started, but still counted as waiting

    @property
    def id(self) -> JobId:
        return self.settings.id

    @property
    def name(self) -> str:
        return self.settings.name

    @property
    def uid(self) -> int:
        return self.settings.actor.uid

    @property
    def ended(self) -> bool:
        return not (self.counts["waiting"] or self.counts["running"])

    @property
    def workflow(self) -> str:
        """The id of the workflow of which it is a step, or ""."""
        return self.settings.submitter.workflow if self.settings.submitter else ""

    @property
    def demand(self) -> Demand:
        return demand_of(self.settings)

    @property
    def failed_too_often(self) -> bool:
        return 0 < self.settings.max_fails <= self.counts["failed"] - self.settings.earlier_fails

    @property
    def at_once(self) -> int:
        """How many tasks may run at a time; 0: as many as there is room for."""
        return self.settings.at_once

    @property
    def stands(self) -> bool:
        """Whether no task may start, whatever room there is."""
        return bool(self.settings.held or self.failed_too_often or self.settings.awaited)

    @property
    def ready(self) -> int:
        if self.stands:
            return 0
        waiting, most = self.counts["waiting"], self.at_once
        return max(0, (min(waiting, most - self.counts["running"]) if most else waiting) - self._starting)

    def next_id(self) -> JobId:
        return new_job_id() if self.settings.is_list else self.settings.id

    async def change(self, how: Callable[[Settings], Settings]) -> None:
        """Change the queue entry's settings; raises `OmError`."""
        self.settings = how(self.settings)
        self._shared.changed(self)

    async def cancel(self, signum: int) -> None:
        """Cancel the queue entry, so that it starts no more jobs."""
        await self.change(lambda old: replace(old, cancelled=signum))

    def resuming(self, home: HomeJob) -> AbstractAsyncContextManager[None]:
        """Count a task that has ended as running while its job is restored from a checkpoint; raises `Refused`."""
        return nullcontext()

    def why(self) -> str:
        """Describe what the entry waits for, or which failure has cancelled it; "" if that is not known."""
        settings, jobs = self.settings, self._shared.jobs
        if settings.failed_before:
            return f"it was cancelled, because {settings.failed_before} did not succeed"
        if self.ended or not settings.awaited:
            return self._shared.dispatcher.why(self)
        first, *others = settings.awaited
        known = jobs.homes[first].meta if first in jobs.homes else jobs.queued.get(first)
        more = f" and {len(others):,} more" if others else ""
        return f"it waits for {known.name if known else first[:8]}{more} to {'succeed' if settings.after else 'end'}"

    def _known_placeholders(self) -> dict[str, object]:
        settings = self.settings
        return {"j": settings.number or settings.id} | ({} if settings.is_array else {"J": settings.number})

    def _batch_view(self) -> BatchView:
        settings, workflow = self.settings, None
        if by := settings.submitter:
            counts = self._shared.entries.counts_of(by.workflow)
            states = {state: min(MOST_TASKS, counts[state]) for state in get_args(TaskState)}
            tasks = msgspec.convert({"is_list": True, **states}, QueueView)
            workflow = Workflow(by.workflow, by.name, by.job, by.runs(self._shared.jobs), counts["steps"], tasks)
        return BatchView(settings.comment, wants_mail=settings.mails_success, workflow=workflow)

    def view(self) -> JobView:
        """Return the queue entry's row for `omview jobs`."""
        settings, here = self.settings, self._context.info.number
        state = JobState.ENDED if self.ended else JobState.STARTING
        return JobView(
            *(settings.id, settings.name, settings.command, settings.actor.name, here, here, 0, state),
            age_s=max(0.0, (settings.ended or time.time()) - settings.submitted),
            note=(note := self.why()),
            note_about="waiting" if note and not self.ended else "",
            movable=Movable.NO,
            wishes=settings.wishes,
            request=settings.request,
            queue=QueueView(
                is_list=settings.is_list,
                waiting=self.counts["waiting"],
                running=self.counts["running"],
                done=self.counts["done"],
                failed=self.counts["failed"],
                cancelled=self.counts["cancelled"],
                submitted=settings.submitted,
                held=settings.held,
                at_once=settings.at_once,
                max_fails=settings.max_fails,
            ),
            ended_at=settings.ended,
            output=filled(settings.output, self._known_placeholders()),
            batch=self._batch_view() if settings.number else None,
            started_at=settings.submitted,
            cwd=settings.cwd,
            limit_s=settings.limit_s,
        )
