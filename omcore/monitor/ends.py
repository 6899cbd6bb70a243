"""Tells people that their detached work has ended, by the command of the setting `on_end`.

No end calls this.  It compares the ended work of this home with a file of the ends that were told, so an end during a
reboot is found like any other.  An end is noted after its command has run, so only a crash can repeat a message.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from itertools import takewhile
from typing import Literal

import msgspec

from omcore.common import stored
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs, Queued
from omcore.language.ends import job_reason
from omcore.monitor import end_command
from omcore.runtime.tasks import logging_errors
from omcore.types import Actor, JobId, JobState, JobView

log = logging.getLogger(__name__)

Result = Literal["done", "failed", "cancelled", "lost"]


class Told(msgspec.Struct, frozen=True):
    """The file of the ends that were told.  A list that is retried, or a job that is restored, ends again."""

    ended_at: dict[JobId, float]


class Ends:
    """Runs the command for each end, one at a time."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._path = jobs.context.paths.state / "told.json"
        self._told: dict[JobId, float] = {}
        self._on = False
        self._telling: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Read what was told.  If the setting is new, the ends from before it are not told."""
        if not self._context.config.on_end.strip():
            with contextlib.suppress(OSError):  # an engine also starts on a read-only disk
                await asyncio.to_thread(self._path.unlink, missing_ok=True)
            return
        if told := await asyncio.to_thread(stored.read, self._path, Told):
            self._told = told.ended_at
        else:
            self._told = {view.id: view.ended_at for _, view in self._untold()}
            await self._write()
        self._on = True

    async def close(self) -> None:
        """Wait for a command that runs, so that the next engine does not repeat it."""
        self._on = False
        if self._telling is not None:
            await asyncio.wait({self._telling})

    def tick(self) -> None:
        """Begin to tell the new ends; called once a second."""
        if self._on and (self._telling is None or self._telling.done()) and (untold := list(self._untold())):
            self._telling = asyncio.create_task(self._tell_all(sorted(untold, key=lambda one: one[1].ended_at)))

    def _untold(self) -> Iterator[tuple[int, JobView]]:
        """Yield the owner's uid and the view of each detached job and list whose end is not told."""
        jobs = self._jobs
        homes = (home for home in jobs.homes.values() if self._is_new(home))
        entries = (one for one in jobs.queued.listed() if one.ended and one.id not in jobs.homes)
        found: tuple[HomeJob | Queued, ...] = (*homes, *entries)
        for one in found:
            view = one.view()
            has_ended = view.state in (JobState.ENDED, JobState.LOST) and view.ended_at
            if has_ended and view.ended_at != self._told.get(view.id) and not (view.queue and view.queue.in_foreground):
                workflow = view.batch.workflow if view.batch else None
                if not (workflow and workflow.is_one_job and workflow.runs and _is_plain_end(view)):  # more may follow
                    yield one.meta.uid if isinstance(one, HomeJob) else one.uid, view

    def _is_new(self, home: HomeJob) -> bool:
        meta = home.meta
        is_whole = meta.detached and not (meta.task_of or meta.part_of)
        return is_whole and meta.ended not in (0.0, self._told.get(home.id)) and not home.suspended

    async def _tell_all(self, untold: list[tuple[int, JobView]]) -> None:
        with logging_errors("on_end"):
            for uid, view in takewhile(lambda _: self._on, untold):
                if _is_worth_telling(view):
                    await self._tell(uid, view)
                self._told[view.id] = view.ended_at
                await self._write()

    async def _tell(self, uid: int, view: JobView) -> None:
        context = self._context
        record = record_of(view, context.info.name)
        variables = {f"OMVIEW_{name.upper()}": clean(str(record[name]), 1000) for name in ("name", "result", "reason")}
        if view.batch and (title := view.batch.title(view.name)):
            variables["OMVIEW_NAME"] = clean(title, 1000)
        try:
            account = account_for(self._jobs, context.me, Actor(uid, view.user))
            notice = end_command.EndNotice(
                command=context.config.on_end,
                record=stored.as_json(record) + b"\n",
                variables=variables,
                for_another_user=account is not None,
            )
            await self._jobs.permissions.as_user(account).do(end_command.run, notice)
        except (OmError, OSError) as error:
            why = error.text if isinstance(error, OmError) else error.strerror
            log.warning("on_end failed job=%s error=%s", view.id[:8], why)
            context.cluster.event("error", view.name, f"on_end has failed: {why}", private=True)

    async def _write(self) -> None:
        jobs = self._jobs
        self._told = {job: at for job, at in self._told.items() if job in jobs.homes or job in jobs.queued}
        try:
            await asyncio.to_thread(stored.replace_file, self._path, stored.encode(Told(self._told)), sync=True)
        except OSError as error:
            log.warning("told ends not stored error=%s", error)


def _is_worth_telling(job: JobView) -> bool:
    if job.end in ("saved", "superseded"):  # it continues elsewhere
        return False
    workflow = job.batch.workflow if job.batch else None
    return workflow is None or workflow.is_one_job or not _is_plain_end(job)


def _is_plain_end(job: JobView) -> bool:
    """Return whether a batch job has ended without a failure, and has not asked to be told of that."""
    return bool(job.batch and job.queue and not (job.batch.wants_mail or job.queue.failed))


def record_of(job: JobView, home: str) -> dict[str, object]:
    """Return the record of an end, as the command gets it."""
    queue = job.queue if job.queue and job.queue.is_list else None
    return {
        "id": job.id,
        "name": job.name,
        "user": job.user,
        "home": home,
        "command": job.command,
        "result": _result(job),
        "status": job.status,
        "reason": job_reason(job),
        "directory": job.cwd,
        "started": job.started_at,
        "ended": job.ended_at,
        "comment": job.batch.comment or None if job.batch else None,
        "error": job.batch.error or None if job.batch else None,
        "cpu_s": job.cpu_s,
        "peak_bytes": job.peak_bytes,
        "tasks": {name: getattr(queue, name) for name in ("total", "done", "failed", "cancelled")} if queue else None,
    }


def _result(job: JobView) -> Result:
    if job.state is JobState.LOST:
        return "lost"
    if job.cancelled or job.end == "dropped":
        return "cancelled"
    return "done" if job.status == 0 else "failed"
