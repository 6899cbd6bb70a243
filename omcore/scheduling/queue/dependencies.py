"""Holds queue entries back until other jobs of this home have ended.

An entry's settings list the jobs that it still waits for, so nothing else is stored.
"""

from __future__ import annotations

import asyncio
import signal
from collections import defaultdict
from collections.abc import Iterable

from omcore.client.waiting import has_ended
from omcore.errors import Refused, UsageError
from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.scheduling.queue.queued import Queued
from omcore.scheduling.queue.results import Results
from omcore.scheduling.queue.store import Settings
from omcore.types import JobId, JobView, replace

MOST_AWAITED = 1000  # by one entry


class Dependencies:
    """Releases or cancels the entries whose awaited jobs have ended."""

    def __init__(self, jobs: Jobs, results: Results) -> None:
        self._jobs, self._results = jobs, results
        self._awaiting: defaultdict[JobId, set[Queued]] = defaultdict(set)
        self._watched: dict[Queued, tuple[JobId, ...]] = {}
        self._due: set[JobId] = set()  # awaited jobs that may have ended
        self._working: asyncio.Task[None] | None = None

    async def check(self, awaited: tuple[JobId, ...]) -> None:
        """Raise `UsageError` unless a new entry can wait for these jobs."""
        if len(awaited) > MOST_AWAITED:
            raise UsageError(f"A job can wait for {MOST_AWAITED:,} others.", "Queue them as one list.")
        for job in awaited:
            if not valid_job_id(job) or await self._view(job) is None:
                here = self._jobs.context.info.name
                raise UsageError(f"Job {job[:8]!a} is not known on {here}.", "Queue both jobs on the same node.")

    async def check_retry(self, entry: Queued) -> None:
        """Raise `UsageError` if the entry would be cancelled again at once."""
        for job in entry.settings.after:
            view = await self._view(job)
            if view is None or (has_ended(view) and view.status != 0):
                text = f"{entry.name} comes after {view.name if view else job[:8]}, which did not succeed."
                raise UsageError(text, self._way_on(view))

    def _way_on(self, failed: JobView | None) -> str:
        if failed is not None and failed.queue is not None and failed.id in self._jobs.queued:
            return f"Begin with that one: omview retry {failed.name}"
        if failed is not None and failed.checkpoints is not None and failed.checkpoints.age_s is not None:
            return f"Begin with that one: omview restore {failed.name}"
        return "Start both again with omview run."

    def changed(self, entry: Queued) -> None:
        """Take note of an entry that is new, or has changed."""
        if entry.ended or not entry.settings.awaited:
            self._forget(entry)
            self._look_at([entry.id] * entry.ended)
        elif entry not in self._watched:
            self._watched[entry] = entry.settings.awaited
            for job in entry.settings.awaited:
                self._awaiting[job].add(entry)
            self._look_at(entry.settings.awaited)

    def ended(self, job: JobId) -> None:
        """Take note that a job of this home has ended."""
        self._look_at([job])

    def tick(self) -> None:
        """Look for awaited jobs whose checkpoints have delayed their end; called once a second."""
        if self._awaiting:
            self._look_at([job for job, home in self._jobs.homes.items() if home.ended.is_set()])

    def _forget(self, entry: Queued) -> None:
        for job in self._watched.pop(entry, ()):
            self._release(job, entry)

    def _release(self, job: JobId, entry: Queued) -> None:
        self._awaiting[job].discard(entry)
        if not self._awaiting[job]:
            del self._awaiting[job]

    def _look_at(self, jobs: Iterable[JobId]) -> None:
        self._due.update(job for job in jobs if job in self._awaiting)
        if self._due and (self._working is None or self._working.done()):
            self._working = self._jobs.context.spawn(self._work())

    async def _work(self) -> None:
        while self._due:
            job = self._due.pop()
            try:
                await self._settle(job)
            except Refused:  # the disk; the next tick tries again
                self._due.add(job)
                return

    async def _settle(self, job: JobId) -> None:
        if job in self._jobs.queued and job not in self._jobs.homes and not self._jobs.queued[job].ended:
            return
        view = await self._view(job)
        if view is not None and not has_ended(view):
            return
        succeeded, name = view is not None and view.status == 0, view.name if view else job[:8]
        for entry in tuple(self._awaiting.get(job, ())):
            if succeeded or job not in entry.settings.after:
                await entry.change(lambda old: _without(old, job))
            elif not entry.ended:
                await entry.change(lambda old: replace(old, failed_before=name))
                await entry.cancel(signal.SIGTERM)
            self._release(job, entry)

    async def _view(self, job: JobId) -> JobView | None:
        found = self._jobs.views_of(job)
        return found[0] if found else await self._results.view_of(job)


def cancelled_with(entry: Queued, ended: Iterable[Queued]) -> str:
    """Return a sentence on the entries that were cancelled while they waited for this one, or ""."""
    own = (one for one in ended if one.uid == entry.uid and one.settings.failed_before)
    if not (names := [one.name for one in own if entry.id in one.settings.after]):
        return ""
    who = f"{names[0]} and {len(names) - 1:,} more were" if names[1:] else f"{names[0]} was"
    return f" {who} to follow, and cancelled. To queue it again too: omview retry {names[0]}"


def _without(settings: Settings, job: JobId) -> Settings:
    after, after_any = (tuple(one for one in jobs if one != job) for jobs in (settings.after, settings.after_any))
    return replace(settings, after=after, after_any=after_any)
