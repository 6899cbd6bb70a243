"""Answers questions about batch jobs by their numbers, and cancels, requeues and signals them."""

from __future__ import annotations

import bisect
import signal
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence

from omcore.errors import Refused, UsageError
from omcore.jobs.home.home_job import HomeJob
from omcore.protocol import requests
from omcore.runtime.handlers import Caller, Handlers
from omcore.scheduling.queue import batch_store, time_limits
from omcore.scheduling.queue.batch_store import PAGE_ROWS
from omcore.scheduling.queue.entry import StoredQueueEntry
from omcore.scheduling.queue.queued import QueueServices
from omcore.types import JobId, TaskState, replace
from omcore.types.batches import BatchRow

NO_MAIL = "omview sends no mail. To be told of the end, set on_end in config.toml: omview help job-rules"
PAGE_DETAILS = 100  # so that the longest fit in one message


class Batches:
    """The batch jobs of this home.  Each user sees and steers only their own."""

    def __init__(self, shared: QueueServices) -> None:
        self._shared, self._jobs, self._store = shared, shared.jobs, shared.store

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.AskBatches: self._ask, requests.SteerBatch: self._steer})

    async def ids_of(self, caller: Caller, numbers: Sequence[int]) -> tuple[JobId, ...]:
        """Return the ids of the caller's batch jobs with these numbers; raises `UsageError` for an unknown one."""
        uid = self._shared.starter.owner(caller.actor).uid
        found = await batch_store.entries_of(self._store, uid, numbers) if numbers and self._store.exists else {}
        if unknown := next((number for number in numbers if number not in found), None):
            if task := await self._task_numbered(caller, unknown):
                raise UsageError(f"{unknown} is only one task of a job.", f"Name the whole array: {task[0]}")
            raise UsageError(f"You have no batch job {unknown} on {self._jobs.context.info.name}.", "See: squeue")
        return tuple(found.values())

    async def _task_numbered(self, caller: Caller, number: int) -> tuple[int, int] | None:
        uid = self._shared.starter.owner(caller.actor).uid
        return (await batch_store.indexes_of(self._store, uid, [number])).get(number) if self._store.exists else None

    async def _ask(self, caller: Caller, asked: requests.AskBatches) -> AsyncIterator[requests.Batches]:
        if not self._store.exists:
            return
        uid = self._shared.starter.owner(caller.actor).uid
        if asked.hold_s:
            awaited = await batch_store.entries_of(self._store, uid, asked.numbers)
            await self._jobs.until_ended(awaited.values(), asked.hold_s)
        singled_out: defaultdict[int, list[int]] = defaultdict(list)
        for array, index in (await batch_store.indexes_of(self._store, uid, asked.numbers)).values():
            singled_out[array].append(index)
        questions = [asked]
        for array in sorted(singled_out.keys() - asked.numbers):
            questions.append(replace(asked, numbers=(array,), indexes=tuple(singled_out[array])))
        found: list[int] = []
        for question in questions:
            found += (numbers := await batch_store.matching(self._store, uid, question))
            async for page in self._pages(numbers, question):
                yield page
        for at in range(0, len(found) * asked.details, PAGE_DETAILS):
            yield requests.Batches((), await batch_store.details_of(self._store, found[at : at + PAGE_DETAILS]))

    async def _pages(self, numbers: list[int], asked: requests.AskBatches) -> AsyncIterator[requests.Batches]:
        at = after = 0
        while at < len(numbers):
            rows = await batch_store.rows(self._store, numbers[at : at + PAGE_ROWS], after, asked)
            if len(rows) == PAGE_ROWS:
                at, after = bisect.bisect_left(numbers, rows[-1].number), rows[-1].task + rows[-1].more
            else:
                at, after = at + PAGE_ROWS, 0
            yield requests.Batches(tuple(map(self._as_now, rows)))

    def _as_now(self, row: BatchRow) -> BatchRow:
        if row.state != "running" or (home := self._jobs.homes.get(row.job)) is None:
            return row
        now, stands = time.time(), home.suspended or home.streams.stopped or home.streams.paused
        return replace(
            row,
            state="suspended" if stands else "running",
            node=self._jobs.context.cluster.name(home.runner),
            ran_s=home.meta.clock.ran_s_at(now) if home.meta.clock else max(0.0, now - row.started),
            cores=home.meta.request.cores if home.meta.request else row.cores,
        )

    async def _steer(self, caller: Caller, order: requests.SteerBatch) -> None:
        if order.index is None and (task := await self._task_numbered(caller, order.number)):
            order = replace(order, number=task[0], index=task[1])
        (job,) = await self.ids_of(caller, (order.number,))
        name = f"{order.number}" + (f"_{order.index}" if order.index is not None else "")
        if not isinstance(entry := self._shared.entries.get(job), StoredQueueEntry):
            if order.action == "cancel":
                return
            raise UsageError(f"Batch job {name} ended too long ago.", "Submit it again.")
        if order.action == "cancel" and order.index is None:
            if not entry.ended:
                await entry.cancel(signal.SIGTERM)
            return
        if not (tasks := await batch_store.tasks_of(self._store, job, order.index)):
            raise UsageError(f"Batch job {order.number} has no index {order.index}.", "See: squeue")
        if order.action == "cancel":
            await entry.cancel_task(tasks[0][0], signal.SIGTERM)
        elif order.action == "requeue":
            if not entry.settings.rerun:
                raise UsageError(f"Batch job {name} was submitted with --no-requeue.", "Submit it again.")
            for number, state, run in tasks:
                await self._requeue(entry, number, state, run)
        else:
            homes = [home for _, state, run in tasks if state == "running" and (home := self._live(run))]
            if not [home for home in homes if time_limits.send(self._jobs, home, order.signum, order.whom)]:
                raise Refused(f"Batch job {name} has no process that could take a signal.", "See: squeue")

    def _live(self, job: JobId) -> HomeJob | None:
        home = self._jobs.homes.get(job)
        return home if home is not None and home.end is None else None

    async def _requeue(self, entry: StoredQueueEntry, number: int, state: TaskState, job: JobId) -> None:
        if state not in ("waiting", "running"):
            await entry.run_again(number, (state,))
        elif state == "running" and (home := self._jobs.homes.get(job)):
            if home.end is None:
                time_limits.terminate(self._jobs, home, "requeue")
            time_limits.kill_later(home, "requeue")  # also if its time is up: that is when programs ask for it
            if home.suspended:
                await self._shared.suspensions.discard(job)
