"""Keeps the states of a queue entry's tasks on disk, counts them, and shows them in the entry's row."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from itertools import chain

from omcore.common import faults
from omcore.common.text import clean
from omcore.decisions.time_left import time_left
from omcore.errors import Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.language.ends import job_reason
from omcore.language.failures import ERROR_CHARS, cause
from omcore.protocol.codec import pack
from omcore.scheduling.queue import checkpointed, series
from omcore.scheduling.queue.lists.task_files import written_by
from omcore.scheduling.queue.queued import Queued, QueueServices
from omcore.scheduling.queue.stalls import with_stalls
from omcore.scheduling.queue.store import WRITTEN, Chunk, Settings, Summary
from omcore.scheduling.queue.task_choice import TaskChoice
from omcore.types import (
    JobView,
    Resources,
    TaskState,
    TaskView,
    replace,
)
from omcore.types.use import Needs

DISK_S = 2.0


class TaskStates(Queued):
    """The tasks of an entry that is stored on disk.  `counts` is updated after each write, under the same lock."""

    def __init__(self, shared: QueueServices, settings: Settings, summary: Summary) -> None:
        super().__init__(shared, settings, summary.counts)
        self.size_bytes = summary.size_bytes
        self.last = summary.first  # latest task result; explains why a single job could not start
        self._needs = summary.needs
        self._lock = asyncio.Lock()
        self._trouble = ""
        self._short = False  # the latest task has exited quickly
        self._repeats_failures = bool(self.counts["failed"])  # a waiting task may have failed before
        self._took_s, self._timed = 0.0, 0  # total duration and number of the runs that succeeded under this engine
        self._places = 0.0  # moving average of the number of running tasks
        self._choice = TaskChoice()
        self._cancelled: dict[int, int] = {}  # the signals for single tasks that still run
        self._old_parts: dict[int, list[HomeJob]] = {}  # by task: those of an ended run, for which it waits

    # -- the row

    def view(self) -> JobView:
        view = self._row()
        if view.queue and (needs := self._needs):
            queue = replace(view.queue, needs=needs)
            view = replace(view, queue=queue, cpu_s=needs.cpu_s, peak_bytes=needs.peak_bytes or None)
        return replace(view, reason=job_reason(view)) if self.ended else view

    def _row(self) -> JobView:
        view = super().view()
        assert view.queue is not None
        if not self.ended:
            limited = f"it runs at most {self.at_once} at a time (-j)"
            if self.settings.held:
                limited = f"it is held. To let it continue: omview job {self.name} -j {self.settings.at_once or 'any'}"
            is_limited = self.counts["waiting"] > self._starting and not self.ready
            note = limited if is_limited and not self.settings.awaited else view.note
            suspended = sum(bool(home.suspended) for home in self.running.values())
            queue = replace(view.queue, left_s=self._left_s(), suspended=suspended)
            row = replace(view, note=self._with_remarks(note), queue=queue)
            would_start = self.ready or self._starting
            disk = self._trouble or (self.disk_error and would_start and f"it waits for the disk: {self.disk_error}")
            return with_stalls(row, [*self.running.values(), *chain(*self._old_parts.values())], disk or "")
        if self.settings.is_list:
            if view.batch and self.last and view.queue.failed == view.queue.total == 1:
                view = replace(view, batch=replace(view.batch, error=clean(cause(self.last), ERROR_CHARS)))
            assert view.queue is not None
            status = int(view.queue.done < view.queue.total)
            cancelled = bool(status and self.settings.cancelled)
            return replace(view, status=status, note=self._with_remarks(view.note), cancelled=cancelled)
        if self.last is None or self.last.status is None:
            note = view.note or "it was cancelled before it started"
            return replace(view, status=-self.settings.cancelled, note=note, cancelled=True)
        return replace(view, status=self.last.status, note=self.last.note, note_about=self.last.note_about)

    def _with_remarks(self, note: str) -> str:
        settings = self.settings
        stopped = self.failed_too_often and self.counts["cancelled"]
        limit = f"it was stopped by --max-fails {settings.max_fails}" if stopped else ""
        failing = self._choice.failing.remark() or settings.failing
        spoiled = settings.spoiled if self.counts["failed"] and not settings.late_writes else ""
        return "; ".join(filter(None, (limit, failing, settings.killed, settings.late_writes, spoiled, note)))

    def _left_s(self) -> float | None:
        if self.settings.held or not (self._timed and self.counts["running"]):
            return None
        now = time.time()
        ages = [max(0.0, now - home.meta.started) for home in self.running.values()]
        return time_left(self._took_s, self._timed, ages, waiting=self.counts["waiting"], places=self._places)

    def _note_time(self, task: TaskView) -> None:
        if task.status == 0:  # how soon a task has failed says nothing about the others
            self._took_s, self._timed = self._took_s + task.took_s, self._timed + 1
            self._places += (self.counts["running"] - self._places) / min(self._timed, 20)
        self._short = series.is_short(task)

    def _note_needs(self, task: TaskView) -> None:
        if task.cpu_s is not None and task.state != "waiting":
            self._needs = (self._needs or Needs()).with_run(task.cpu_s, task.peak_bytes or 0, task.took_s)

    async def _reload_needs(self) -> None:
        """Forget what the tasks have needed that run again; the lock must be held."""
        with contextlib.suppress(Refused):
            self._needs = await self._shared.store.needs(self.id)

    # -- changes that the user asks for

    async def change(
        self, how: Callable[[Settings], Settings], states: tuple[TaskState, ...] = (), become: TaskState = "waiting"
    ) -> None:
        """Save changed settings and, in the same transaction, set all tasks in `states` to `become`."""
        async with self._lock:
            await self._shared.store.save(settings := how(self.settings), states, become)
            self.settings = settings
            self.counts[become] += sum(self.counts.pop(state, 0) for state in states)
        self._shared.changed(self)
        self._context.changed()

    async def ask_for(self, request: Resources, limit_s: float) -> None:
        """Store what the tasks ask for that start from now on.  With `limit_s` 0, their time limit stays."""
        async with self._lock:
            settings = replace(self.settings, request=request, limit_s=limit_s or self.settings.limit_s)
            await self._shared.store.ask_for(settings, limit_s)
            self.settings = settings
        self._shared.changed(self)

    async def run_again(self, number: int = 0, states: tuple[TaskState, ...] = ("failed", "cancelled")) -> TaskState:
        """Queue one task again, or with 0 all, if it is in one of `states`.  Return the state that it had."""

        def reopened(old: Settings) -> Settings:
            others = self.counts["failed"] if number else 0
            return replace(old, cancelled=0, ended=0.0, earlier_fails=others, failing="", failed_before="", spoiled="")

        self.failures.clear()
        self._repeats_failures = True
        self._choice.failing.try_again(self._context.now())
        if number:
            state = await self._turn(reopened, number, states, "waiting")
        else:
            await self.change(reopened, states)
            state = "failed"
        async with self._lock:
            await self._reload_needs()
        await checkpointed.discard_outdated(self._shared, self.id)
        return state

    async def spoil(self, task: TaskView, note: str) -> bool:
        """Let a task that has ended count as failed, with this note; return False if it has changed meanwhile."""
        async with self._lock:
            if is_stored := await self._shared.store.spoil(self.settings.id, task, note):
                self._count(task.state, "failed")
        return is_stored

    async def _turn(
        self, how: Callable[[Settings], Settings], number: int, states: tuple[TaskState, ...], become: TaskState
    ) -> TaskState:
        async with self._lock:
            settings = how(self.settings)
            if (state := await self._shared.store.turn(settings, number, states, become)) in states:
                self.settings = settings
                self._count(state, become)
        self._shared.changed(self)
        self._context.changed()
        return state

    # -- results

    async def _fail(self, task: TaskView, why: str) -> None:
        """Record that a task has failed without a job."""
        self._shared.series.pop(task.job, None)
        await self._record(replace(task, state="failed", status=1, note=clean(why, 400)))

    async def _put_back(self, task: TaskView) -> None:
        """Queue a task again that has not started."""
        await self._record(replace(task, state="waiting", runs=task.runs - 1, node=""))

    async def _record(self, task: TaskView, failed: bool = False, output: list[Chunk] | None = None) -> None:
        async def write() -> None:
            async with self._lock:
                cancelled = self.settings.cancelled or task.number in self._cancelled
                last = replace(task, state="cancelled") if cancelled and task.state != "done" else task
                faults.point("task.result.before_write")
                await self._shared.store.finish(self.settings.id, last, failed, output or ())
                faults.point("task.result.after_write")
                self._cancelled.pop(task.number, None)
                self.last, was_ready = last, self.ready
                self._repeats_failures |= failed and last.state == "waiting"
                self._count("running", last.state)
                self._note_needs(last)
                self.recorded(last)
                if self.ready and not was_ready:
                    self._shared.changed(self)

        if (home := self.running.get(task.number)) and home.meta.spoiled and not self.settings.spoiled:
            spoiled = f"task {task.number}: {home.meta.spoiled}"
            await self._retry(lambda: self.change(lambda old: replace(old, spoiled=spoiled)))
        if home and home.end:
            task, output = await self._with_files(task, home, output or [])
        await self._retry(write)
        await self.conclude()

    async def _with_files(self, task: TaskView, home: HomeJob, output: list[Chunk]) -> tuple[TaskView, list[Chunk]]:
        """Add to a run's result the files that it has written its output to."""
        if written := await written_by(self._shared.jobs, home, has_failed=task.state == "failed"):
            return replace(task, error=written.error), [*output, (WRITTEN, 0, pack(written))]
        return task, output

    def recorded(self, task: TaskView) -> None:
        """Note that a run's result is stored and counted."""

    async def conclude(self) -> None:
        """Cancel the waiting tasks after too many failures.  Record the entry's end, if no task is left to run."""
        if self.failed_too_often and self.counts["waiting"]:
            await self._retry(lambda: self.change(lambda old: old, ("waiting",), "cancelled"))
        if self.ended and not self.settings.ended:
            failing = self._choice.failing.remark()
            with contextlib.suppress(Refused):  # tried again when the engine next starts
                await self.change(lambda old: replace(old, ended=time.time() * self.ended, failing=failing))
            view = self.view()
            assert view.queue is not None
            words = view.queue.words if view.queue.is_list else "did not start"
            self._context.cluster.event("failed" if view.queue.failed else "ended", self.name, words)

    def _count(self, old: TaskState, new: TaskState) -> None:
        self.counts[old] -= 1
        self.counts[new] += 1
        self._shared.entries.update(self)

    async def _retry[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Retry `work` until it succeeds, so that a full or unresponsive disk loses no result."""
        while True:
            try:
                result = await work()
            except (Refused, OSError) as error:
                self._trouble = clean(f"it waits for the disk: {error}", 400)
                await asyncio.sleep(DISK_S)
            else:
                self._trouble = ""
                return result
