"""With the setting `suspend_for_memory`: suspends a job before the kernel kills one, and resumes it when it fits."""

from __future__ import annotations

import asyncio
import math

from omcore.checkpoints.saved.suspension import Suspensions
from omcore.errors import OmError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.protocol.requests import Resume, Suspend
from omcore.types import JobId, SuspendReason

REASON: SuspendReason = "for lack of memory"
SHORT, AMPLE = 0.05, 0.15
"""The fractions of free memory at which jobs are suspended and resumed.  The balancer acts first, between the two."""
WORTHWHILE = 0.02  # the least share that a job must free
SHORT_S, AMPLE_S = 3.0, 10.0
RETRY_S = 300.0


class MemoryGuard:
    """Suspends and resumes jobs according to free memory, one at a time, and only those running at home here."""

    def __init__(self, jobs: Jobs, suspensions: Suspensions) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._suspensions = suspensions
        self._short, self._since = False, math.inf
        self._task: asyncio.Task[None] | None = None
        self._failed: dict[JobId, float] = {}

    def tick(self, now: float) -> None:
        """Suspend or resume a job if free memory calls for it; called once a second."""
        if not self._context.config.suspend_for_memory:
            return
        short = self._room() < SHORT * self._context.sample.mem_total_bytes
        if short != self._short or self._since > now or self._jobs.busy() or (self._task and not self._task.done()):
            self._short, self._since = short, now
        elif now - self._since >= (SHORT_S if short else AMPLE_S):
            self._since = now
            self._failed = {job: at for job, at in self._failed.items() if now - at < RETRY_S}
            homes = [home for home in self._jobs.homes.values() if home.id not in self._failed]
            self._task = self._context.spawn(self._suspend_one(homes) if short else self._resume_one(homes))

    def _room(self) -> int:
        return self._jobs.room() + self._jobs.host.active_cache()

    async def _suspend_one(self, homes: list[HomeJob]) -> None:
        """Suspend the job with the lowest priority, choosing the largest in a tie."""
        size, least = self._jobs.usage.rss_bytes, WORTHWHILE * self._context.sample.mem_total_bytes
        here = [one for one in homes if self._jobs.running_pod(one.id) and size(one.id) >= least]
        for home in sorted(here, key=lambda one: (one.meta.wishes.priority, -size(one.id))):
            try:
                away = any(one.runner != self._context.me for one in self._jobs.family(home.id))  # they would come here
                if not (home.meta.locked or home.meta.part_of or away):
                    await self._suspensions.suspend(Suspend(home.id, reason=REASON))
                    return
            except OmError as error:
                self._fail(home, error.text)

    async def _resume_one(self, homes: list[HomeJob]) -> None:
        """Resume the highest-priority job that fits, choosing the one that has waited longest in a tie."""
        waiting = [one for one in homes if one.suspended == REASON]
        for home in sorted(waiting, key=lambda one: (-one.meta.wishes.priority, one.meta.ended)):
            try:
                size = (await asyncio.to_thread(self._suspensions.file_of(home.id).stat)).st_size
                if self._room() - size >= AMPLE * self._context.sample.mem_total_bytes:
                    await self._suspensions.resume(Resume(home.id))
                    return
            except (OmError, OSError) as error:
                self._fail(home, str(error))

    def _fail(self, home: HomeJob, text: str) -> None:
        self._failed[home.id] = self._context.now()
        self._context.cluster.event("refused", home.meta.name, text)
