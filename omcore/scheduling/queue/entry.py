"""Queue entries: task lists, and single jobs that have not started.  An entry starts its jobs and records results."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import time
from collections.abc import AsyncIterator, Coroutine
from functools import partial
from itertools import pairwise
from typing import Any

from omcore.common import faults
from omcore.common.text import clean
from omcore.errors import CommandNotExecutable, CommandNotFound, OmError, Refused
from omcore.handoff import inputs
from omcore.handoff.outcome import Outcome
from omcore.jobs.home.exit_messages import left_behind
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.start import Granted
from omcore.jobs.waiting import until
from omcore.language import task_lines
from omcore.language.ends import status_words
from omcore.language.failures import TAIL_BYTES
from omcore.language.job_variables import TASK, with_values
from omcore.protocol.messages import NextTask, TaskDone
from omcore.runtime.tasks import origin
from omcore.scheduling.queue import batch_store, checkpointed, large_output, second_runs, series, time_limits
from omcore.scheduling.queue.outcome import BATCH_REASONS, FAILURES, earlier_run, task_state
from omcore.scheduling.queue.queued import QueueServices
from omcore.scheduling.queue.store import Chunk, Settings, Start, Summary
from omcore.scheduling.queue.task_choice import LOOKED_AT
from omcore.scheduling.queue.task_states import TaskStates
from omcore.scheduling.queue.task_values import batch_variables, output_of, placeholders_of
from omcore.types import (
    JobId,
    JobWishes,
    NodeId,
    RunSpec,
    TaskState,
    TaskView,
    replace,
)
from omcore.types.leases import ALWAYS
from omcore.types.queue import ITS_END

log = logging.getLogger(__name__)

_MOST_RETURNS = 2

BRIEF_S = 10.0  # for a start to finish


def _running_wishes(settings: Settings, spec: RunSpec) -> JobWishes:
    """The low priority with which a batch job was submitted only delays its start, as Slurm's --nice does."""
    wishes = settings.wishes
    is_nice = settings.number and wishes.priority < 0 and ("priority", str(wishes.priority)) in pairwise(spec.wishes)
    return replace(wishes, priority=0) if is_nice else wishes


class StoredQueueEntry(TaskStates):
    """Starts the jobs of a stored queue entry, follows them to their ends, and cancels them."""

    keeps_output = True

    def __init__(self, shared: QueueServices, settings: Settings, summary: Summary) -> None:
        super().__init__(shared, settings, summary)
        self._unable: set[str] = set()  # the nodes on which the latest start has failed for another reason
        self._returns = 0  # tasks in a row that have needed their home
        for task in summary.running:
            self._context.spawn(self._follow(task))

    # -- user requests

    async def cancel(self, signum: int) -> None:
        await self.change(lambda old: replace(old, cancelled=signum), ("waiting",), "cancelled")
        for home in list(self.running.values()):
            await self._end(home, signum)
        await self.conclude()

    async def cancel_task(self, number: int, signum: int) -> TaskState:
        """Cancel one task if it waits or runs.  Return the state that it had."""
        if (state := await self._turn(lambda old: old, number, ("waiting",), "cancelled")) == "running":
            self._cancelled[number] = signum
            if home := self.running.get(number):
                await self._end(home, signum)
            else:  # it is being started, and only its job can keep the cancel on disk
                await until(self._context, lambda: number in self.running or number not in self._cancelled, BRIEF_S)
        await self.conclude()
        return state

    @contextlib.asynccontextmanager
    async def resuming(self, home: HomeJob) -> AsyncIterator[None]:
        async with self._lock:
            task = await checkpointed.failed_task(self._shared, home)
            settings = replace(self.settings, cancelled=0, ended=0.0)
            await self._shared.store.turn(settings, task.number, ("failed",), "running")
            self.settings = settings
            self._count("failed", "running")
            await self._reload_needs()
        self._shared.changed(self)
        home.in_queue = True
        try:
            yield
        finally:
            self._context.spawn(self._follow(replace(task, state="running", note="")))

    async def _end(self, home: HomeJob, signum: int) -> None:
        while home.saving or (home.suspended and home.launching):  # noqa: ASYNC110  # neither has an event
            await asyncio.sleep(0.1)
        if home.suspended:
            home.note_cancel(signum)
            await self._shared.suspensions.discard(home.id)
        elif home.checkpoints and home.checkpoints.lost:
            home.note_cancel(signum)
            home.checkpoints.ended()
        elif home.end is None:
            if self.settings.number:
                time_limits.kill_later(home, "cancel")
            self._shared.jobs.signal_all(home, signum)
            if signum == signal.SIGKILL and home.hearing.silent_s is not None:
                home.feed(inputs.Decision("drop"))

    # -- what a list in the foreground does differently

    async def see_through(self, task: TaskView, home: HomeJob) -> None:
        """Wait until the result of a task's job may be recorded."""
        await home.ended.wait()

    async def hand_over(self, task: TaskView, done: TaskDone) -> bool:
        """Return whether the result of a short task may be recorded without the end of its job."""
        return True

    def gives_up(self, error: OmError, node: NodeId) -> bool:
        """Return whether a task fails because this node could not start it."""
        return False

    # -- tasks

    def task_returned(self) -> None:
        """Count a task that has come home for a call.  The others would follow it there, and crowd it."""
        self._returns += 1
        if self._returns == _MOST_RETURNS and self.settings.is_list:
            at_home = self._context.info.number
            self._context.spawn(self._retry(lambda: self.change(lambda old: replace(old, on=at_home))))

    def _note_place(self, home: HomeJob) -> None:
        if home.runner != self._context.me:
            self._returns = 0

    def start(self, job: JobId, node: NodeId) -> Coroutine[Any, Any, None]:
        self._starting += 1
        return self._start(job, node)

    async def _start(self, job: JobId, node: NodeId) -> None:
        shared, name = self._shared, self._context.cluster.name(node)
        async with self._lock:
            try:
                if not self._may_start(self.counts["running"]):
                    return
                how, task = await shared.store.begin(self.settings.id, await self._choose(name), job, name, time.time())
                self._count("waiting", "running")
            finally:
                self._starting -= 1
        try:
            faults.point("task.begun")
            await self._launch(how, task, node)
        except OmError:
            raise
        except Exception as error:  # a bug, which each further try would meet again
            log.exception("a task did not start list=%s task=%d", self.id[:8], task.number)
            if job in shared.jobs.homes:
                self._context.spawn(self._follow(task))
            else:
                await self._fail(task, f"omview has a bug ({origin(error)}), and could not start it")

    async def _launch(self, how: Start, task: TaskView, node: NodeId) -> None:
        shared, job, name = self._shared, task.job, task.node
        settings, spec = self.settings, replace(how.spec, name=self.name, task=0)
        spec = replace(spec, remains_since_ns=second_runs.remains_since_ns(settings, task))
        if settings.is_list and not (spec.checkpoints and spec.checkpoints.restart == "ask"):
            spec = replace(spec, restart=spec.restart or ALWAYS)
        if settings.whole_node:
            spec = replace(spec, queue=shared.dispatcher.request_on(self.demand, node))
        cores = (spec.queue or settings.request).cores
        if settings.number:
            given = batch_variables(how.variables, settings, how, task, cores)
            env = with_values(spec.env, {**given, TASK: task.number})
            spec = replace(spec, name=series.name_of(self.name, task), env=env)
        elif settings.is_list:
            spec = task_lines.spec_of(spec, settings.shell_command, task.number, task.command)
            spec = replace(spec, name=series.name_of(self.name, task), programs=self._programs(task))
        if self._short and task.runs == 1 and self.counts["waiting"] and series.is_possible(shared.jobs, spec):
            spec, shared.series[job] = replace(spec, task=task.number), series.Series(node, settings, how, cores)
        values = placeholders_of(settings, task)
        self._unable.discard(name)
        granted = Granted(job, node, _running_wishes(settings, how.spec), settings.id, tuple(values.items()))
        try:
            shared.jobs.permissions.check_runs(settings.actor)
            await shared.starter.run(spec, settings.actor, how.gid, how.caller, granted)
        except (CommandNotFound, CommandNotExecutable) as error:
            shared.series.pop(job, None)
            await self._not_found(task, spec, error)
            return
        except OmError as error:
            self._unable.add(name)
            is_nowhere = settings.number and error.missing == clean(spec.cwd, 300) and not self._nodes()
            if job not in shared.jobs.homes and is_nowhere:
                await self._fail(replace(task, job=JobId("")), error.text)
                return
            if job not in shared.jobs.homes and self.gives_up(error, node):
                await self._fail(task, error.text)
                return
            self._context.spawn(self._follow(task))  # after a timeout, the job may have started anyway
            raise
        self._choice.failing.started(name, spec.programs)
        self._context.spawn(self._follow(task))

    def _may_start(self, running: int) -> bool:
        return bool(self.counts["waiting"]) and not (0 < self.at_once <= running or self.stands)

    async def _choose(self, node: str) -> int:
        """Return the number of the next task for this node, or 0 for the first.  Raises `Refused` if none suits it."""
        if not (self._repeats_failures or self._choice.failing):
            return 0
        waiting = await self._shared.store.tasks(self.settings.id, 0, "waiting", LOOKED_AT)
        busy = {self._context.cluster.name(home.runner) for home in self.running.values()}
        return self._choice.choose(self.settings, waiting, node, self._nodes(), busy, self._context.now()).number

    def _nodes(self) -> list[str]:
        return [name for name in self._shared.dispatcher.names_for(self.demand) if name not in self._unable]

    def _programs(self, task: TaskView) -> tuple[str, ...]:
        return self._choice.programs(self.settings, task, self._nodes() if self._choice.failing else ())

    async def _not_found(self, task: TaskView, spec: RunSpec, error: OmError) -> None:
        """Queue a task again whose node lacks a program.  It has failed if no node can begin its command."""
        self._choice.failing.refused(task.node, error.missing, self._context.now())
        if error.missing in self._programs(task):
            await self._put_back(task)
            return
        self.failures.clear()  # all nodes are equally bad
        self._shared.changed(self)
        if error.missing in spec.programs and error.missing != spec.command[0]:
            await self._put_back(task)
        else:
            task = replace(task, job=JobId("")) if self.settings.number else task  # it shows that nothing has run
            await self._record(replace(task, state="failed", status=error.exit_code, note=clean(error.text, 400)))

    async def _follow(self, task: TaskView) -> None:
        if (home := self._shared.jobs.homes.get(task.job)) is None:
            self._shared.series.pop(task.job, None)
            await self._put_back(task)
            return
        self.running[task.number] = home
        if (signum := self._cancelled.get(task.number, self.settings.cancelled)) and not home.terminal.signalled:
            with contextlib.suppress(OmError):
                await self._end(home, signum)
        if self.settings.is_list:
            home.terminal.type(0, b"", eof=True)  # the previous engine may have died before sending EOF
            if not series.is_named_for(home, self.settings, task):
                how = await self._retry(lambda: self._shared.store.start_of(self.id))
                series.rename(home, self.settings, task, output_of(self.settings, how, task))
            if home.id in self._shared.series:
                task = await self._run_series(task, home)
            await self.see_through(task, home)
            await self._record_end(task, home)
        else:
            await self._retry(lambda: self._shared.store.delete(self.settings.id))
            self._shared.remove(self.settings.id)
        if self.running.get(task.number) is home:
            del self.running[task.number]
        home.in_queue = False

    async def _run_series(self, task: TaskView, home: HomeJob) -> TaskView:
        """Give a job one task after the other for as long as it takes them, and return its last."""
        ours = self._shared.series[home.id]
        async for done in ours.results(home):
            try:
                following = await self._pass_on(task, home, done) if done.task == task.number else None
            except Refused:  # no task suits the node, or the disk is full; the job's end brings the result again
                following = None
            if following is None:
                self._context.post(home.runner, NextTask(home.id, done.task))
                break
            self.running[following.number] = self.running.pop(task.number)
            order = ours.order_for(home, done.task, task := following, self._programs(following))
            series.rename(home, self.settings, task, order.output)
            is_suspect = done.status and self._choice.failing
            if is_suspect or not series.is_untouched(home):  # the job's end queues it again
                self._context.post(home.runner, NextTask(home.id, done.task))
                break
            self._context.post(home.runner, order)
        del self._shared.series[home.id]
        return task

    async def _pass_on(self, task: TaskView, home: HomeJob, done: TaskDone) -> TaskView | None:
        """Store a task's result and return the next task for its job.  If there is none, nothing is stored."""
        self._note_place(home)
        now = time.time()
        task = replace(task, state="failed" if done.status else "done", status=done.status)
        task = replace(task, took_s=max(0.0, now - task.started))
        if done.use:
            task = replace(task, cpu_s=done.use.cpu_s, peak_bytes=done.use.peak_bytes or None)
        output = series.chunks_of(done) if self.keeps_output else []
        size = sum(len(data) for _, _, data in output)
        task, output = await self._with_files(task, home, output)
        if not await self.hand_over(task, done):
            return None
        async with self._lock:
            if self.counts["waiting"] <= self._starting or not series.is_untouched(home):
                return None
            if not self._shared.series[home.id].suits(self.settings):
                return None
            if not self._may_start(self.counts["running"] - 1) or (done.status and self._failure_matters()):
                return None
            faults.point("task.next.before_write")
            following = await self._shared.store.follow(
                self.settings.id, task, output, await self._choose(task.node), now
            )
            if following is None:
                return None
            faults.point("task.next.after_write")
            self._count("waiting", task.state)
            self._note_needs(task)
            self.recorded(task)
        self.size_bytes += size
        self._judge_node(task)
        self._note_time(task)
        if done.status:
            self._context.cluster.event("failed", home.meta.name, status_words(done.status))
        if not self.counts["waiting"]:
            self._shared.changed(self)
        return following

    def _failure_matters(self) -> bool:
        """Return whether one more failure would change what starts next, or where."""
        settings = self.settings
        is_last = 0 < settings.max_fails <= self.counts["failed"] + 1 - settings.earlier_fails
        return bool(settings.retries or is_last or self._choice.failing)

    async def _record_end(self, task: TaskView, home: HomeJob) -> None:
        outcome = home.outcome
        assert home.end is not None
        assert outcome is not None
        self._note_place(home)
        if home.end.task not in (0, task.number):
            await self._put_back(task)
            return
        if home.end.task and outcome.kind == "failed":
            self._context.cluster.event("failed", home.meta.name, outcome.words)
        took_s = max(0.0, home.meta.ended - task.started)
        has_met = outcome.kind == "failed" and (home.end.cause == "remains" or bool(home.meta.spoiled))
        step = second_runs.next_step(self.name, task.number) * has_met
        note = clean("; ".join(filter(None, (outcome.reason, killed := left_behind(home.end), step))), 400)
        if outcome.lost and home.meta.leases:
            await self._retry(lambda: self.change(lambda old: second_runs.with_replaced(old, home.id, task.number)))
        if killed and not self.settings.killed:
            await self._retry(lambda: self.change(lambda old: replace(old, killed=f"task {task.number}: {killed}")))
        earlier = task.note.partition("; ")[0]  # kept only after an interrupted run
        task = replace(task, status=home.status, node=self._context.cluster.name(home.runner), took_s=took_s, note=note)
        is_own_failure = outcome.kind == "failed" and home.end.status and not home.end.cause
        is_explained = bool(outcome.reason) and not is_own_failure
        task = replace(task, note_about="files" if home.end.of_files else ITS_END * is_explained)
        task = replace(task, cpu_s=home.use.cpu_s, peak_bytes=home.use.peak_bytes)
        is_cancelled = self.settings.cancelled or task.number in self._cancelled
        if outcome.kind in ("done", "failed") and not (is_cancelled or has_met):
            self._judge_node(task)
        if home.hopeful:  # if the lost node comes back, its copy is killed
            home.feed(inputs.Decision("drop"))
        state = await self._state_after(task, home, outcome)
        if state in ("waiting", "failed") and (doubt := await self._outlast_parts(task, home)):
            state, task = "failed", replace(task, note=clean("; ".join(filter(None, (doubt, task.note))), 400))
        if state != "failed":
            await self._retry(lambda: checkpointed.discard(home))
        if state == "waiting" and outcome.kind == "interrupted":
            task = replace(task, note=earlier_run(task.node, home.end.cause, bool(home.meta.lost_part)))
        elif earlier:
            task = replace(task, note="; ".join(filter(None, (earlier, task.note))))
        self._note_time(task)
        place = large_output.place_of(self._context.paths.state, self.settings.id, task.number)
        output: list[Chunk] = []
        if self.keeps_output:
            output = await self._retry(lambda: large_output.keep(home, place, TAIL_BYTES))  # for its last error
        if (size := sum(len(data) for _, _, data in output)) and size > self._shared.room_bytes(self.uid):
            unkept = "its output was not kept: your lists have used up their quota"
            task = replace(task, note=f"{task.note}; {unkept}" if task.note_about == ITS_END else unkept)
            last_bytes = {stream: (stream, offset + len(data) - 1, data[-1:]) for stream, offset, data in output}
            output, size = list(last_bytes.values()), 0  # by these, `omview logs` finds the gap
        self.size_bytes += size
        await self._record(replace(task, state=state), outcome.kind in FAILURES, output)

    async def _outlast_parts(self, task: TaskView, home: HomeJob) -> str:
        """Wait until no part of an ended run can meet the next run.  Return why one still could, or ""."""
        parts = self._old_parts[task.number] = self._shared.jobs.all_parts(home)

        def is_over() -> bool:
            return bool(self.settings.cancelled) or task.number in self._cancelled or all(one.end for one in parts)

        second_runs.kill_parts(parts)
        await until(self._context, is_over, None)
        del self._old_parts[task.number]
        for part in (one for one in parts if one.hopeful):
            remember = partial(second_runs.with_replaced, job=part.id, number=task.number)
            await self._retry(partial(self.change, remember))
            part.write_down(replace(part.meta, replaced_in=self.id))
        return second_runs.may_still_run(parts)

    async def _state_after(self, task: TaskView, home: HomeJob, outcome: Outcome) -> TaskState:
        """Return what becomes of a task whose job has ended, and store the reason that a batch job shows."""
        store, settings, failures = self._shared.store, self.settings, 0
        if outcome.kind != "done":
            failures = await self._retry(lambda: store.failures(settings.id, task.number))
        if settings.number and (reason := BATCH_REASONS.get(outcome.kind)):
            await self._retry(lambda: batch_store.note_reason(store, settings.number, home.id, reason))
        may_rerun = settings.rerun or not settings.number
        return task_state(
            outcome.kind, runs=task.runs, failures=failures, retries=settings.retries, may_rerun=may_rerun
        )

    def _judge_node(self, task: TaskView) -> None:
        called = () if self.settings.number or not task.status else task_lines.programs_of(task.command)
        is_nowhere = called and set(called).difference(self._programs(task))
        if not is_nowhere:  # a mistyped name is no fault of the node
            self._choice.failing.ended(task.node, task.status or 0, task.took_s, self._context.now())
