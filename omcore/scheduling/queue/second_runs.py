"""Keeps the second run of an interrupted task from counting as done if the first may have spoiled it."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable
from typing import Protocol

from omcore.common.text import clean
from omcore.errors import IN_A_MOMENT, TRANSIENT, Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.scheduling.queue import checkpointed
from omcore.scheduling.queue.queued import QueueServices
from omcore.scheduling.queue.store import Settings
from omcore.types import JobId, TaskView, replace
from omcore.types.leases import OldCopy

MOST_REPLACED = 1000


class TaskList(Protocol):
    """What is needed of a stored queue entry."""

    settings: Settings

    async def change(self, how: Callable[[Settings], Settings]) -> None:
        """Save changed settings."""

    async def spoil(self, task: TaskView, note: str) -> bool:
        """Let a task that has ended count as failed, with this note; return False if it has changed meanwhile."""


def remains_since_ns(settings: Settings, task: TaskView) -> int:
    """Return `RunSpec.remains_since_ns` for a run.  With retries a task is repeatable, and so is a batch job."""
    is_watched = task.runs > 1 and not (settings.retries or settings.number)
    return int(settings.submitted * 1e9) if is_watched else 0


def with_replaced(settings: Settings, job: JobId, number: int) -> Settings:
    """Remember which task a lost job has run, for the day on which its node returns."""
    return replace(settings, replaced=dict([*settings.replaced.items(), (job, number)][-MOST_REPLACED:]))


def kill_parts(parts: Iterable[HomeJob]) -> None:
    """Kill what is left of a task whose job has ended."""
    for part in parts:
        if not part.given_up:
            part.signal(signal.SIGKILL)


def may_still_run(parts: Iterable[HomeJob]) -> str:
    """Return the note about a part that was given up on a silent node, of which nobody says that it is off; or ""."""
    for part in parts:
        if part.end is not None and part.end.attested and not part.hopeful:
            return f"{part.meta.name} may still run on {part.context.cluster.name(part.runner)}"
    return ""


def next_step(name: str, number: int) -> str:
    """Return what to do about a task whose runs have met."""
    return f"put its files right, then: omview retry {name}.{number}"


async def judge_old_copy(shared: QueueServices, entry: TaskList, old: OldCopy) -> None:
    """Fail the task beside which an old copy may have written.  Raises `Refused` while it starts or ends."""
    number = entry.settings.replaced.get(old.job, 0)
    if old.resumed is not None and (home := shared.jobs.homes.get(old.job)) and home.meta.task_of == old.entry:
        number = checkpointed.number_of(home)
    found = await shared.store.tasks(entry.settings.id, number - 1, None, 1) if number else []
    task = next((one for one in found if one.state in ("running", "done", "failed")), None)
    began = None if task is None else old.resumed if task.job == old.job else task.started
    if number:  # the copy may have been given further tasks since it got its name
        old = replace(old, name=f"{entry.settings.name}.{number}")
    if not (text := old.harm(began)):
        return
    if task and began and not await _fail(shared, entry, task, text):
        raise Refused(f"{old.name} is starting or ending.", IN_A_MOMENT, code=TRANSIENT)
    if text not in (before := entry.settings.late_writes):
        both = clean("; ".join(filter(None, (before, text))), 400)
        await entry.change(lambda settings: replace(settings, late_writes=both))


async def _fail(shared: QueueServices, entry: TaskList, task: TaskView, why: str) -> bool:
    if task.state != "running":
        note = "; ".join(filter(None, (task.note, why, next_step(entry.settings.name, task.number))))
        return why in task.note or await entry.spoil(task, clean(note, 400))
    if (home := shared.jobs.homes.get(task.job)) is None or home.end is not None:
        return False
    home.write_down(replace(home.meta, spoiled=clean(why, 400)))
    return True
