"""Queue entries: task lists, and single jobs that have not started.  An entry starts its jobs and records results."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NamedTuple, TypeVar

from omcore.checkpoints.saved.suspension import Suspensions
from omcore.cluster.protocol.messages import NextTask, TaskDone
from omcore.common.text import clean
from omcore.errors import CommandNotExecutable, CommandNotFound, OmError, Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.registry import Jobs
from omcore.jobs.start import Granted, JobStarter
from omcore.jobs.store import new_job_id
from omcore.moves.state_machine import inputs
from omcore.scheduling.queue import series
from omcore.scheduling.queue.dispatch import Demand, Dispatcher, Waiter
from omcore.scheduling.queue.outcome import outcome_of, output_of
from omcore.scheduling.queue.store import Chunk, QueueStore, Settings, Summary
from omcore.types import JobId, JobState, JobView, Movable, NodeId, QueueView, TaskState, TaskView, replace

T = TypeVar("T")

MOST_INTERRUPTIONS = 5  # limited, because the task itself may be what crashes the nodes
DISK_S = 2.0


class Shared(NamedTuple):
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


class Queued(Waiter):
    """A queued job or task list, which has a row in `omview jobs` but no process."""

    def __init__(self, shared: Shared, settings: Settings, counts: dict[TaskState, int]) -> None:
        super().__init__(shared.jobs.context.now())
        self._shared, self._context, self.settings = shared, shared.jobs.context, settings
        self.counts = Counter(counts)
        self.running: dict[int, HomeJob] = {}
        self.size_bytes = 0
        self._starting = 0  # tasks that are being started, but still counted as waiting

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
    def demand(self) -> Demand:
        return Demand(self.settings.actor, self.settings.request, self.settings.wishes, self.settings.on)

    @property
    def ready(self) -> int:
        waiting, most = self.counts["waiting"], self.settings.at_once
        return max(0, (min(waiting, most - self.counts["running"]) if most else waiting) - self._starting)

    def next_id(self) -> JobId:
        return new_job_id() if self.settings.is_list else self.settings.id

    async def change(self, how: Callable[[Settings], Settings]) -> None:
        """Change the queue entry's settings; raises `OmError`."""
        self.settings = how(self.settings)
        self._shared.dispatcher.changed()

    async def cancel(self, signum: int) -> None:
        """Cancel the queue entry, so that it starts no more jobs."""
        await self.change(lambda old: replace(old, cancelled=signum))

    def view(self) -> JobView:
        """Return the queue entry's row for `omview jobs`."""
        settings, here = self.settings, self._context.info.number
        state = JobState.ENDED if self.ended else JobState.STARTING
        counts = (self.counts[state] for state in ("waiting", "running", "done", "failed", "cancelled"))
        return JobView(
            *(settings.id, settings.name, settings.command, settings.actor.name, here, here, 0, state),
            age_s=max(0.0, (settings.ended or time.time()) - settings.submitted),
            note=self._shared.dispatcher.why(self),
            movable=Movable.NO,
            wishes=settings.wishes,
            request=settings.request,
            queue=replace(QueueView(settings.is_list, *counts), submitted=settings.submitted),
        )


class Entry(Queued):
    """A queue entry that is stored on disk.  `counts` is updated after each write, under the same lock."""

    def __init__(self, shared: Shared, settings: Settings, summary: Summary) -> None:
        super().__init__(shared, settings, summary.counts)
        self.size_bytes = summary.size_bytes
        self.last = summary.first  # latest task result; explains why a single job could not start
        self._lock = asyncio.Lock()
        self._trouble = ""
        self._short = False  # the latest task has succeeded quickly
        self._took_s, self._timed = 0.0, 0  # total duration and number of the runs that ended under this engine
        self._places = 0.0  # moving average of the number of running tasks
        for task in summary.running:
            self._context.spawn(self._follow(task))

    def view(self) -> JobView:
        view = super().view()
        assert view.queue is not None
        if not self.ended:
            limited = f"it runs at most {self.settings.at_once} at a time (-j)"
            note = limited if self.counts["waiting"] > self._starting and not self.ready else view.note
            suspended = sum(bool(home.suspended) for home in self.running.values())
            queue = replace(view.queue, left_s=self._left_s(), suspended=suspended)
            return replace(view, note=self._trouble or note, queue=queue)
        if self.settings.is_list:
            return replace(view, status=int(view.queue.done < view.queue.total))
        if self.last is None or self.last.status is None:
            return replace(view, status=-self.settings.cancelled, note="it was cancelled before it started")
        return replace(view, status=self.last.status, note=self.last.note, note_about=self.last.note_about)

    def _left_s(self) -> float | None:
        if not (self._timed and self.counts["running"]):
            return None
        return self._took_s / self._timed * (self.counts["waiting"] / max(1.0, self._places) + 0.5)

    # -- user requests

    async def change(
        self, how: Callable[[Settings], Settings], states: tuple[TaskState, ...] = (), become: TaskState = "waiting"
    ) -> None:
        """Save changed settings and, in the same transaction, set all tasks in `states` to `become`."""
        async with self._lock:
            await self._shared.store.save(settings := how(self.settings), states, become)
            self.settings = settings
            self.counts[become] += sum(self.counts.pop(state, 0) for state in states)
        self._shared.dispatcher.changed()
        self._context.changed()

    async def cancel(self, signum: int) -> None:
        await self.change(lambda old: replace(old, cancelled=signum), ("waiting",), "cancelled")
        for home in list(self.running.values()):
            await self._end(home)
        await self.conclude()

    async def _end(self, home: HomeJob) -> None:
        while home.saving or (home.suspended and home.launching):  # noqa: ASYNC110  # neither has an event
            await asyncio.sleep(0.1)
        if home.suspended:
            await self._shared.suspensions.discard(home.id)
        elif home.end is None:
            home.signal(self.settings.cancelled)
            if self.settings.cancelled == signal.SIGKILL and home.hearing.silent_s is not None:
                home.feed(inputs.Decision("drop"))

    # -- tasks

    def start(self, job: JobId, node: NodeId) -> Coroutine[Any, Any, None]:
        self._starting += 1
        return self._start(job, node)

    async def _start(self, job: JobId, node: NodeId) -> None:
        shared = self._shared
        async with self._lock:
            try:
                if not self.counts["waiting"]:
                    return
                how, task = await shared.store.begin(
                    self.settings.id, job, self._context.cluster.name(node), time.time()
                )
                self._count("waiting", "running")
            finally:
                self._starting -= 1
        settings, spec = self.settings, replace(how.spec, name=self.name, task=0)
        if settings.is_list:
            spec = replace(spec, name=series.name_of(self.name, task), command=series.command_of(task), batch=True)
            if self._short and self.counts["waiting"] and series.is_possible(shared.jobs, spec):
                spec, shared.series[job] = replace(spec, task=task.number), series.Series(node)
        granted = Granted(job, node, settings.wishes, settings.id)
        try:
            shared.jobs.permissions.check_runs(settings.actor)
            await shared.starter.run(spec, settings.actor, how.gid, how.caller, granted)
        except (CommandNotFound, CommandNotExecutable) as error:
            shared.series.pop(job, None)
            status = 127 if isinstance(error, CommandNotFound) else 126
            await self._record(replace(task, state="failed", status=status, note=clean(error.text, 400)))
            return
        except OmError:
            self._context.spawn(self._follow(task))  # after a timeout, the job may have started anyway
            raise
        self._context.spawn(self._follow(task))

    async def _follow(self, task: TaskView) -> None:
        if (home := self._shared.jobs.homes.get(task.job)) is None:
            self._shared.series.pop(task.job, None)
            await self._put_back(task)
            return
        self.running[task.number] = home
        if self.settings.cancelled and not home.terminal.signalled:
            with contextlib.suppress(OmError):
                await self._end(home)
        if self.settings.is_list:
            home.terminal.type(0, b"", eof=True)  # the previous engine may have died before sending EOF
            series.rename(home, self.name, task)
            if home.id in self._shared.series:
                task = await self._run_series(task, home)
            await home.ended.wait()
            await self._record_end(task, home)
        else:
            await self._retry(lambda: self._shared.store.delete(self.settings.id))
            self._shared.remove(self.settings.id)
        if self.running.get(task.number) is home:
            del self.running[task.number]
        home.in_queue = False

    async def _run_series(self, task: TaskView, home: HomeJob) -> TaskView:
        """Give a job one task after the other for as long as it takes them, and return its last."""
        async for done in self._shared.series[home.id].results(home):
            try:
                following = await self._pass_on(task, home, done) if done.task == task.number else None
            except Refused:  # the job's end brings the result again, and that waits for the disk
                following = None
            if following is None:
                self._context.post(home.runner, NextTask(home.id, done.task))
                break
            self.running[following.number] = self.running.pop(task.number)
            series.rename(home, self.name, task := following)
            self._context.post(home.runner, series.order_for(home, done, task))
        del self._shared.series[home.id]
        return task

    async def _pass_on(self, task: TaskView, home: HomeJob, done: TaskDone) -> TaskView | None:
        """Store a task's result and return the next task for its job.  If there is none, nothing is stored."""
        now = time.time()
        task = replace(task, state="done", status=0, took_s=max(0.0, now - task.started))
        output = [(stream, 0, data) for stream, data in enumerate((done.out, done.err)) if data]
        async with self._lock:
            if self.counts["waiting"] <= self._starting or not series.is_untouched(home):
                return None
            following = await self._shared.store.follow(self.settings.id, task, output, now)
            self._count("waiting", "done")
        self.size_bytes += len(done.out) + len(done.err)
        self._note_time(task)
        if not self.counts["waiting"]:
            self._shared.dispatcher.changed()
        return following

    async def _put_back(self, task: TaskView) -> None:
        """Queue a task again that has not started."""
        await self._record(replace(task, state="waiting", runs=task.runs - 1, node=""))

    def _note_time(self, task: TaskView) -> None:
        self._took_s, self._timed = self._took_s + task.took_s, self._timed + 1
        self._places += (self.counts["running"] - self._places) / min(self._timed, 20)
        self._short = task.status == 0 and task.took_s < series.SHORT_S

    async def _record_end(self, task: TaskView, home: HomeJob) -> None:
        assert home.end is not None
        if home.end.task not in (0, task.number):
            await self._put_back(task)
            return
        took_s, note = max(0.0, home.meta.ended - task.started), clean(home.farewell or home.end.text, 400)
        task = replace(task, status=home.status, node=self._context.cluster.name(home.runner), took_s=took_s, note=note)
        task = replace(task, note_about="files" if home.end.of_files else "")
        outcome, again = await outcome_of(home.end), False
        if home.hopeful:  # if the lost node comes back, its copy is killed
            home.feed(inputs.Decision("drop"))
        if outcome in ("failed", "interrupted"):
            failures = await self._retry(lambda: self._shared.store.failures(self.settings.id, task.number))
            again = (
                failures < self.settings.retries if outcome == "failed" else task.runs - failures < MOST_INTERRUPTIONS
            )
        self._note_time(task)

        async def read() -> list[Chunk]:
            return output_of(home)

        output = await self._retry(read)
        if (size := sum(len(data) for _, _, data in output)) and size > self._shared.room_bytes(self.uid):
            task, output, size = (
                replace(task, note="its output was not kept: your lists have used up their quota"),
                [],
                0,
            )
        self.size_bytes += size
        state: TaskState = "done" if outcome == "done" else "waiting" if again else "failed"
        await self._record(replace(task, state=state), outcome == "failed", output)

    async def _record(self, task: TaskView, failed: bool = False, output: list[Chunk] | None = None) -> None:
        async def write() -> None:
            async with self._lock:
                last = replace(task, state="cancelled") if self.settings.cancelled and task.state != "done" else task
                await self._shared.store.finish(self.settings.id, last, failed, output or ())
                self.last, was_ready = last, self.ready
                self._count("running", last.state)
                if self.ready and not was_ready:
                    self._shared.dispatcher.changed()

        await self._retry(write)
        await self.conclude()

    async def conclude(self) -> None:
        """Record the entry's end time, if no task is left to run."""
        if self.ended and not self.settings.ended:
            with contextlib.suppress(Refused):  # tried again when the engine next starts
                await self.change(lambda old: replace(old, ended=time.time() * self.ended))
            view = self.view()
            assert view.queue is not None
            self._context.cluster.event("ended", self.name, view.queue.words if view.queue.is_list else "did not start")

    def _count(self, old: TaskState, new: TaskState) -> None:
        self.counts[old] -= 1
        self.counts[new] += 1

    async def _retry(self, work: Callable[[], Awaitable[T]]) -> T:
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
