"""The home's side of eviction: moves a job to another node, or suspends it to disk until there is room."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine
from typing import Any

from omcore.checkpoints.saved.suspension import Suspensions
from omcore.errors import OmError, Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.progress import BY_OWNER, BY_QUEUE
from omcore.jobs.registry import Jobs
from omcore.jobs.reservations import GRANT_S
from omcore.moves.driver.migrate import Migrator
from omcore.protocol.messages import MakeWay, Reserve, Reserved, Unreserve
from omcore.protocol.requests import Migrate, Resume, Suspend
from omcore.runtime.handlers import Handlers
from omcore.scheduling.file_reach import FileReach
from omcore.scheduling.queue.dispatch import ASK_S, Demand, Dispatcher, Waiter
from omcore.types import PACE, Actor, JobId, NodeId, Resources, replace
from omcore.types.saved import FOR_ROOM

MOST_MOVES = 3
HEAD_START_S = 60.0  # waiting time credited to a suspended job, to put it ahead of new jobs


class Displaced:
    """Handles nodes' requests to evict a job, and puts the jobs that it has suspended back into the queue."""

    def __init__(
        self, jobs: Jobs, dispatcher: Dispatcher, suspensions: Suspensions, migrator: Migrator, reach: FileReach
    ) -> None:
        self._jobs, self._context, self._reach = jobs, jobs.context, reach
        self._dispatcher, self._suspensions, self._migrator = dispatcher, suspensions, migrator
        self.waiters: dict[JobId, Suspended] = {}

    def handlers(self) -> Handlers:
        return Handlers(nodes={MakeWay: self._make_way})

    async def _make_way(self, node: NodeId, asked: MakeWay) -> None:
        home = self._jobs.home_of(asked.job)
        request = home.meta.request or Resources()
        if home.runner != node or home.end is not None or home.moving:
            raise Refused(f"{home.meta.name} is moving, or does not run there.")
        if self._jobs.locker(home) or request.gpus:
            raise Refused(f"{home.meta.name} {'has GPUs there' if request.gpus else 'is locked'}.")
        # Copying ahead would let a guest compute on the owner's machine.
        by, pace = (BY_OWNER, replace(PACE, ahead=False)) if asked.for_owner else (BY_QUEUE, PACE)
        closed = await self._reach.refusals(self._reach.where(home.id))
        tried, failure = frozenset({node, *closed}), OmError("No other node has room for it.")
        for _ in range(MOST_MOVES):
            if (dest := await self._dispatcher.reserve(home.id, _demand(home)._replace(avoided=tried))) is None:
                break
            try:
                await self._migrator.migrate(Migrate(home.id, dest, pace=pace), by)
                return
            except OmError as error:
                tried, failure = tried | {dest}, error
            finally:
                self._context.post(dest, Unreserve(home.id))
        if not request.cores and asked.for_owner:
            await self._migrator.migrate(Migrate(home.id, "home", pace=pace), by)
        elif request.cores and asked.may_suspend and home.runner == node:
            await self._suspensions.suspend(Suspend(home.id, reason=FOR_ROOM))
        else:
            raise failure

    def tick(self) -> None:
        """Queue the jobs that were suspended to make room; called once a second."""
        before = self.waiters
        self.waiters = {job: one for job, one in before.items() if one.resuming}
        for job, home in self._jobs.homes.items():
            if home.end is not None and home.suspended == FOR_ROOM:
                self.waiters[job] = before.get(job) or Suspended(home, self._suspensions, self._migrator, self._reach)
                home.note = self._dispatcher.why(self.waiters[job])
        for waiter in {*before.values(), *self.waiters.values()}:
            self._dispatcher.changed(waiter)


class Suspended(Waiter):
    """An evicted job that waits on disk for resources.  It is restored at its home, then moved to the granting node."""

    def __init__(self, home: HomeJob, suspensions: Suspensions, migrator: Migrator, reach: FileReach) -> None:
        super().__init__(home.context.now() - HEAD_START_S)
        self._reach = reach
        self._home, self._suspensions, self._migrator = home, suspensions, migrator
        self.resuming = False

    @property
    def demand(self) -> Demand:
        return _demand(self._home)

    @property
    def ready(self) -> int:
        home = self._home
        return int(home.suspended == FOR_ROOM and not (self.resuming or home.saving or home.launching))

    def next_id(self) -> JobId:
        return self._home.id

    def start(self, job: JobId, node: NodeId) -> Coroutine[Any, Any, None]:
        self.resuming = True
        return self._resume(job, node)

    async def _resume(self, job: JobId, node: NodeId) -> None:
        try:
            async with self._keeping(job, node):
                if refusal := (await self._reach.refusals(self._reach.where(job))).get(node):
                    raise Refused(refusal.text, refusal.hint)
                await self._suspensions.resume(Resume(job, "home"))
            try:
                if node != self._home.runner:
                    await self._migrator.migrate(Migrate(job, node), BY_QUEUE)
            except OmError:
                await self._suspensions.suspend(Suspend(job, reason=FOR_ROOM))  # its home has no room for it
                raise
        finally:
            self.resuming = False

    @contextlib.asynccontextmanager
    async def _keeping(self, job: JobId, node: NodeId) -> AsyncIterator[None]:
        """Keep renewing a reservation, which would expire while a large job is read from disk."""
        context, demand = self._home.context, self.demand

        async def renew() -> None:
            while True:
                await asyncio.sleep(GRANT_S / 3)
                with contextlib.suppress(OmError):
                    await context.ask(node, Reserve(job, demand.request, demand.actor), Reserved, ASK_S)

        renewing = context.spawn(renew())
        try:
            yield
        finally:
            renewing.cancel()


def _demand(home: HomeJob) -> Demand:
    """Return the resources and placement that an evicted job needs: at least one core, even if it reserved none."""
    meta, request = home.meta, home.meta.request or Resources()
    return Demand(Actor(meta.uid, meta.user), replace(request, cores=request.cores or 1), meta.wishes)
