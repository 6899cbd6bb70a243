"""Handles user requests about a task list or a queued job."""

from __future__ import annotations

import time
from collections.abc import Sequence

from omcore.errors import NotMovable, Refused, UsageError
from omcore.jobs.home.doubts import lasting
from omcore.jobs.home.output_files import with_files
from omcore.jobs.ownership import as_owner
from omcore.language.job_settings import changed, checkpoint_setting, list_settings
from omcore.language.signals import ENDING
from omcore.monitor.kept_output import read_output
from omcore.protocol import requests
from omcore.protocol.codec import CHUNK
from omcore.scheduling.queue import large_output
from omcore.scheduling.queue.entry import StoredQueueEntry
from omcore.scheduling.queue.limits import check_possible, commands_in
from omcore.scheduling.queue.lists import small_outputs
from omcore.scheduling.queue.queued import Queued, QueueServices
from omcore.scheduling.queue.store import Settings
from omcore.types import JobId, JobOutput, TaskView, replace
from omcore.types.queue import NewRequest

FILES_S = 0.5
"""For how long one page of tasks reads their output files."""
_STATES = {
    "waiting": "is waiting",
    "running": "is running",
    "done": "is done",
    "failed": "has failed",
    "cancelled": "was cancelled",
}


async def obey(shared: QueueServices, entry: Queued, order: object) -> object:
    """Carry out a request about a queue entry, and return its answer or None; raises `OmError`."""
    if isinstance(entry, StoredQueueEntry) and entry.settings.is_list:
        match order:
            case requests.AskTasks():
                return await _tasks(shared, entry, order)
            case requests.AskTaskOutput():
                return await _output(shared, entry, order)
            case requests.Retry():
                return requests.Text(await _retry(shared, entry, order.ask))
            case requests.RetryTask():
                return requests.Text(await _retry_task(shared, entry, order.number, order.ask))
            case requests.CancelTask():
                await _cancel_task(entry, order)
                return None
            case requests.CorrectTasks():
                await _correct(shared, entry, order.commands)
                return None
    if isinstance(order, requests.Retry):
        return requests.Text(await _retry_job(shared, entry, order.ask))
    if entry.ended:
        raise UsageError(f"{entry.name} has ended.")
    match order:
        case requests.SetJob():
            return requests.Text(await _set(shared, entry, order.words))
        case requests.Signal():
            await _signal(shared, entry, order.signum)
            return None
    raise shared.jobs.has_no_process(entry.view(), NotMovable)


def _as_now(shared: QueueServices, entry: StoredQueueEntry, task: TaskView) -> TaskView:
    if task.state != "running":
        return task
    job = JobId("") if task.job in shared.series else task.job
    task = replace(task, job=job, took_s=max(0.0, time.time() - task.started))
    if (home := entry.running.get(task.number)) is None:
        return task
    if job:  # a short task is not measured before its end
        task = replace(task, cpu_s=home.use.cpu_s, peak_bytes=home.use.peak_bytes)
    return replace(
        task, node=home.context.cluster.name(home.runner), note=(home.notice or home.disk_note)[:150] or task.note
    )


def _check_number(entry: StoredQueueEntry, number: int) -> None:
    if not 1 <= number <= (total := entry.counts.total()):
        raise UsageError(f"{entry.name} has the tasks 1 to {total}.", f"See: omview tasks {entry.name}")


async def _tasks(shared: QueueServices, entry: StoredQueueEntry, asked: requests.AskTasks) -> requests.Tasks:
    tasks: Sequence[TaskView] = await shared.store.tasks(asked.job, asked.after, asked.state)
    outputs: dict[int, JobOutput] = {}
    if asked.with_output:
        tasks, outputs, with_files = await small_outputs.read(shared.store, asked.job, tasks)
        room = small_outputs.room_beside(tasks) - sum(map(small_outputs.size_of, outputs.values()))
        until = shared.jobs.context.now() + FILES_S
        for number in sorted(with_files):
            output = await _output(shared, entry, requests.AskTaskOutput(asked.job, number))
            if not output.more and (room := room - small_outputs.size_of(output)) >= 0:
                outputs[number] = output
            if room < 0 or shared.jobs.context.now() > until:
                tasks = [task for task in tasks if task.number <= number]
                break
    found = tuple(_as_now(shared, entry, task) for task in tasks)
    return requests.Tasks(found, entry.settings.source, outputs)


async def _output(shared: QueueServices, entry: StoredQueueEntry, asked: requests.AskTaskOutput) -> JobOutput:
    _check_number(entry, asked.number)
    if home := entry.running.get(asked.number):
        return await read_output(shared.jobs, home, asked.offsets, max(0, asked.last_bytes) or 1 << 60)
    kept = await _kept_output(shared, asked)
    if (written := await shared.store.written(asked.job, asked.number)) is None:
        return kept
    owner = as_owner(shared.jobs, entry.uid, entry.settings.actor.name)
    return await with_files(kept, written.files, owner, asked.offsets, asked.last_bytes)


async def _kept_output(shared: QueueServices, asked: requests.AskTaskOutput) -> JobOutput:
    offsets: Sequence[int] = asked.offsets
    if asked.last_bytes > 0:
        ends = await shared.store.output_ends(asked.job, asked.number)
        offsets = [max(at, ends.get(stream, 0) - asked.last_bytes) for stream, at in enumerate(offsets)]
    task, (out, err, tty) = await shared.store.output(asked.job, asked.number, offsets)
    more = any(data for _, data in (out, err)) and (any(offsets) or CHUNK in (len(out[1]), len(err[1])))
    pieces, place = [out, err, tty], large_output.place_of(shared.jobs.context.paths.state, asked.job, asked.number)
    for stream, offset in enumerate(asked.offsets):
        if found := large_output.read(place, task.job, stream, offset, max(0, asked.last_bytes)):
            pieces[stream], more = found[:2], more or found[2]
    return JobOutput((pieces[0], pieces[1], pieces[2]), more, task.state not in ("waiting", "running"), task.status)


async def _retry(shared: QueueServices, entry: StoredQueueEntry, ask: NewRequest | None) -> str:
    if not (count := entry.counts["failed"] + entry.counts["cancelled"]):
        return f"{entry.name} has no failed tasks."
    _check_name(shared, entry)
    asked = await _ask_anew(shared, entry, ask)
    await entry.run_again()
    return f"{entry.name}: {count} task{' is' if count == 1 else 's are'} queued again.{asked}{_held(entry)}"


async def _retry_job(shared: QueueServices, entry: Queued, ask: NewRequest | None) -> str:
    """Queue a single job again.  The queue has it only until it starts, so it has never run."""
    if not (isinstance(entry, StoredQueueEntry) and entry.ended):
        raise UsageError(f"{entry.name} is still in the queue.", f"See: omview why {entry.name}")
    _check_name(shared, entry)
    asked = await _ask_anew(shared, entry, ask)
    await entry.run_again()
    return f"{entry.name} is queued again.{asked}"


async def _retry_task(shared: QueueServices, entry: StoredQueueEntry, number: int, ask: NewRequest | None) -> str:
    _check_number(entry, number)
    _check_name(shared, entry)
    (task,) = await shared.store.tasks(entry.id, number - 1, None, 1)
    asked = await _ask_anew(shared, entry, ask) if task.state in ("failed", "cancelled") else ""
    if (state := await entry.run_again(number)) not in ("failed", "cancelled"):
        text = f"{entry.name}.{number} {_STATES[state]}; only a failed or cancelled task can run again."
        raise UsageError(text, f"See: omview tasks {entry.name}")
    return f"{entry.name}.{number} is queued again.{asked}{_held(entry)}"


async def _ask_anew(shared: QueueServices, entry: StoredQueueEntry, ask: NewRequest | None) -> str:
    """Change what the tasks ask for that start from now on, and return a sentence about it.  Raises `Refused`."""
    if ask is None:
        return ""
    old = entry.settings.request
    request = replace(old, cores=ask.cores or old.cores, mem_bytes=ask.mem_bytes or old.mem_bytes)
    check_possible(shared, entry.demand._replace(request=request))
    await entry.ask_for(request, ask.time_s)
    limit = f", and may run for {lasting(ask.time_s)}" if ask.time_s else ""
    return f" {'Each task that starts' if entry.settings.is_list else 'It'} asks for {request}{limit}."


def _held(entry: StoredQueueEntry) -> str:
    command = f"omview job {entry.name} -j {entry.settings.at_once or 'any'}"
    return f" The list is held. To let it continue: {command}" if entry.settings.held else ""


def _check_name(shared: QueueServices, entry: StoredQueueEntry) -> None:
    if entry.ended and shared.jobs.is_taken(entry.name, entry.uid):
        raise UsageError(f"Another job is called {entry.name} now.", "Try again when that one has ended.")


async def _cancel_task(entry: StoredQueueEntry, order: requests.CancelTask) -> None:
    _check_number(entry, order.number)
    name = f"{entry.name}.{order.number}"
    if order.signum not in ENDING:
        raise UsageError(f"{name} is not running, or has only just started.", f"To cancel it: omview kill {name}")
    if (state := await entry.cancel_task(order.number, order.signum)) not in ("waiting", "running"):
        raise UsageError(f"{name} {_STATES[state]} already.", f"See: omview tasks {entry.name}")


async def _correct(shared: QueueServices, entry: StoredQueueEntry, commands: dict[int, str]) -> None:
    if entry.settings.number:
        raise UsageError(f"{entry.name} is a batch job, and has no lines to correct.")
    for number in commands:
        _check_number(entry, number)
    checked, size = commands_in("\0".join(commands.values()).encode(errors="surrogatepass"), 0)
    if len(checked) != len(commands):
        raise UsageError("A command cannot contain a NUL character.")
    if size > shared.room_bytes(entry.uid):
        raise Refused("Your lists have used up their quota in this engine.", "Queue the lines as a new list.")
    entry.size_bytes += size
    await shared.store.correct(entry.settings.id, commands)


async def _set(shared: QueueServices, entry: Queued, words: tuple[str, ...]) -> str:
    if checkpoint_setting(words)[0] is not None:
        if entry.settings.is_list or not entry.running:
            text = f"{entry.name} is a list of tasks or has not started, so it cannot be given checkpoints now."
            raise UsageError(text, "Queue it with: omview run --checkpoint 10m")
        return shared.settings.set(next(iter(entry.running.values())).id, words)
    numbers, words = list_settings(words) if entry.settings.is_list else ({}, words)
    wishes = entry.settings.wishes
    if words or not numbers:
        wishes = changed(wishes, words, shared.settings.names())
        check_possible(shared, entry.demand._replace(wishes=wishes))
    await entry.change(lambda old: _with_numbers(replace(old, wishes=wishes), numbers))
    for home in entry.running.values():
        if words and not home.ended.is_set() and (home.end is None or home.suspended):
            shared.settings.set(home.id, words)
    if isinstance(entry, StoredQueueEntry):
        await entry.conclude()
    queue = entry.view().queue
    return f"{entry.name}: {', '.join((*wishes.words, *(queue.settings if queue else ()))) or 'nothing is set'}"


def _with_numbers(settings: Settings, numbers: dict[str, int | None]) -> Settings:
    if numbers.get("-j") == 0:
        settings = replace(settings, held=True)
    elif "-j" in numbers:
        settings = replace(settings, held=False, at_once=numbers["-j"] or 0)
    return replace(settings, max_fails=numbers.get("max-fails", settings.max_fails) or 0)


async def _signal(shared: QueueServices, entry: Queued, signum: int) -> None:
    if signum in ENDING:
        await entry.cancel(signum)
    elif not 1 <= signum <= 64:
        raise UsageError(f"There is no signal {signum}.")
    elif not [shared.jobs.signal_all(home, signum) for home in entry.running.values() if home.end is None]:
        raise Refused(
            f"{entry.name} has no process that could take a signal.", f"To cancel it: omview kill {entry.name}"
        )
