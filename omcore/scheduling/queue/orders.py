"""Handles user requests about a task list or a queued job."""

from __future__ import annotations

import signal
import time

from omcore.cluster.protocol import requests
from omcore.cluster.protocol.codec import CHUNK
from omcore.errors import NotMovable, Refused, UsageError
from omcore.language.job_settings import changed
from omcore.monitor.output import read_output
from omcore.scheduling.queue.entry import Entry, Queued, Shared
from omcore.scheduling.queue.limits import check_possible
from omcore.types import JobId, JobOutput, TaskView, replace

ENDING = (signal.SIGTERM, signal.SIGKILL, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)


async def obey(shared: Shared, entry: Queued, order: object) -> object:
    """Carry out a request about a queue entry, and return its answer or None; raises `OmError`."""
    if isinstance(entry, Entry) and entry.settings.is_list:
        match order:
            case requests.AskTasks():
                tasks = await shared.store.tasks(order.job, order.after, order.state)
                return requests.Tasks(tuple(_as_now(shared, entry, task) for task in tasks))
            case requests.AskTaskOutput():
                return await _output(shared, entry, order)
            case requests.Retry():
                return requests.Text(await _retry(shared, entry))
    if entry.ended:
        raise UsageError(f"{entry.name} has ended.")
    match order:
        case requests.SetJob():
            return requests.Text(await _set(shared, entry, order.words))
        case requests.Signal():
            await _signal(entry, order.signum)
            return None
    raise shared.jobs.has_no_process(entry.view(), NotMovable)


def _as_now(shared: Shared, entry: Entry, task: TaskView) -> TaskView:
    if task.state != "running":
        return task
    job = JobId("") if task.job in shared.series else task.job
    task = replace(task, job=job, took_s=max(0.0, time.time() - task.started))
    if (home := entry.running.get(task.number)) is None:
        return task
    return replace(task, node=home.context.cluster.name(home.runner), note=home.notice[:150])


async def _output(shared: Shared, entry: Entry, asked: requests.AskTaskOutput) -> JobOutput:
    if not 1 <= asked.number <= (total := entry.counts.total()):
        raise UsageError(f"{entry.name} has the tasks 1 to {total}.", f"See: omview tasks {entry.name}")
    if home := entry.running.get(asked.number):
        return read_output(home, asked.offsets, 1 << 60)
    task, (out, err, tty) = await shared.store.output(asked.job, asked.number, asked.offsets)
    more = any(data for _, data in (out, err)) and (any(asked.offsets) or CHUNK in (len(out[1]), len(err[1])))
    return JobOutput((out, err, tty), more, task.state not in ("waiting", "running"), task.status)


async def _retry(shared: Shared, entry: Entry) -> str:
    if not (count := entry.counts["failed"] + entry.counts["cancelled"]):
        return f"{entry.name} has no failed tasks."
    if entry.ended and entry.name in shared.jobs.names():
        raise UsageError(f"Another job is called {entry.name} now.", "Try again when that one has ended.")
    entry.failures.clear()
    await entry.change(lambda old: replace(old, cancelled=0, ended=0.0), ("failed", "cancelled"))
    return f"{entry.name}: {count} task{' is' if count == 1 else 's are'} queued again."


async def _set(shared: Shared, entry: Queued, words: tuple[str, ...]) -> str:
    wishes = changed(entry.settings.wishes, words, shared.settings.names())
    check_possible(shared, entry.demand._replace(wishes=wishes))
    await entry.change(lambda old: replace(old, wishes=wishes))
    for home in entry.running.values():
        if not home.ended.is_set() and (home.end is None or home.suspended):
            shared.settings.set(home.id, words)
    return f"{entry.name}: {', '.join(wishes.words) or 'nothing is set'}"


async def _signal(entry: Queued, signum: int) -> None:
    if signum in ENDING:
        await entry.cancel(signum)
    elif not 1 <= signum <= 64:
        raise UsageError(f"There is no signal {signum}.")
    elif not [home.signal(signum) for home in entry.running.values() if home.end is None]:
        raise Refused(
            f"{entry.name} has no process that could take a signal.", f"To cancel it: omview kill {entry.name}"
        )
