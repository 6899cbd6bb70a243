"""`omview wait`: waits for the end of jobs and lists."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Container, Iterable

import click

from omcore import client as engine
from omcore.client import Client, Elsewhere
from omcore.client.waiting import Look, has_ended, watch
from omcore.common.engine_socket import inside_job
from omcore.common.text import clean
from omcore.errors import EngineUnreachable, UsageError
from omcore.host.linux.user_name import user_name
from omcore.language.job_variables import JOB
from omcore.language.signals import ending
from omcore.types import ClusterView, JobId, JobState, JobView, replace
from omcore.types.queue import STALLED
from omcore.types.saved import FOR_ROOM
from omview.cli import progress
from omview.cli.connect import patiently, view_of, whole_view
from omview.cli.find import find_job, find_workflow
from omview.model.workflows import workflows

LOST = 255
EARLIER_S = 86400.0
PATIENCE_S = 60  # how long to wait for a restarting engine


@click.command()
@click.argument("job", nargs=-1)
def wait(job: tuple[str, ...]) -> int:
    """Wait until each JOB, list or workflow has ended, and exit with the status of the first one that has failed.

    Without JOB, wait for all your jobs and lists that have not ended yet.

    The status of a list is 1 unless all its tasks are done. A signal gives 128 plus its number, the time limit 124,
    and a lost job 255. Interrupting this command leaves the jobs running.
    """
    found: dict[JobId, JobView] = {}
    flows: set[JobId] = set()
    try:
        if job:
            view = patiently(lambda client: view_of(client, *job))
            rows = {word: flow.row for word in job if (flow := find_workflow(view, word))}
            found = {one.id: one for one in (rows.get(word) or find_job(view, word) for word in job)}
            flows = {row.id for row in rows.values()}
            _follow(found, with_workflows=bool(flows))
        while not job and (more := patiently(unfinished)):  # other homes list only so many at a time
            found |= more
            _follow(found)
    finally:
        progress.show()
    for one in found.values():
        text = _of_workflow(one) if one.id in flows else _remark(one, among_others=len(found) > 1 or not job)
        if text:
            click.echo(clean(f"omview: {one.name}: {text}", 1000), err=True)
    if not job:
        _name_earlier_failures(patiently(whole_view).jobs, found)
    status = next((one.status for one in found.values() if one.status != 0), 0)
    return LOST if status is None else status if status >= 0 else 128 - status


async def unfinished(client: Client, command: str = "wait") -> dict[JobId, JobView]:
    """Return the user's jobs and lists that have not ended, except the one in which this command runs."""
    if Elsewhere.host:
        raise UsageError(
            "With --host, omview does not know which jobs are yours.", f"Name them: omview {command} JOB..."
        )
    user = user_name(os.getuid())
    view, ours = await client.with_waiting(await client.snapshot()), inside_job() and os.environ.get(JOB)
    own = (job for job in view.jobs if job.user == user and not (job.task_of or job.part_of))
    return {job.id: job for job in own if not has_ended(job) and job.id != ours}


def _name_earlier_failures(jobs: Iterable[JobView], awaited: Container[JobId]) -> None:
    """Name the user's jobs that failed before the wait began: queued ones, and any that was lost or ran out of time."""
    user, since = user_name(os.getuid()), time.time() - EARLIER_S
    own = (job for job in jobs if job.user == user and not job.part_of and job.ended_at > since)
    newest = {job.name: job for job in sorted(own, key=lambda job: job.ended_at)}
    unattended = (job for job in newest.values() if job.request or job.timed_out or job.state is JobState.LOST)
    if names := [
        job.name for job in unattended if job.status != 0 and job.id not in awaited and not job.lost_its_reader
    ]:
        some = "…, " * (len(names) > 5) + ", ".join(names[-5:])
        click.echo(clean(f"omview: failed earlier, and not counted here: {some}. See: omview jobs -a", 1000), err=True)


def _follow(found: dict[JobId, JobView], with_workflows: bool = False) -> None:
    heard = time.monotonic()
    told: dict[JobId, str] = {}

    async def show() -> None:
        nonlocal heard
        async with _looking() as look:
            unended = [job for job, view in found.items() if not has_ended(view)]
            async for now in watch(_with_rows(look) if with_workflows else look, unended):
                heard = time.monotonic()
                found.update(now)
                _tell_obstacles(now.values(), told)
                progress.show(_line(found.values()))

    while time.monotonic() - heard < PATIENCE_S:
        with contextlib.suppress(EngineUnreachable):
            return asyncio.run(show())
        time.sleep(0.5)
    return asyncio.run(show())


def _with_rows(look: Look) -> Look:
    """Add the rows of workflows to each view.  No engine knows such a row, so it waits for the jobs behind it."""
    members: dict[JobId, set[JobId]] = {}

    async def with_rows(jobs: set[JobId], hold_s: float) -> ClusterView:
        if hold_s and (awaited := {one for job in jobs for one in members.get(job, {job})}):
            await look(awaited, hold_s)
        view = await look(jobs, 0.0)
        flows = workflows(view.jobs)
        members.update((row, {one.id for one in flow.members if not has_ended(one)}) for row, flow in flows.items())
        return replace(view, jobs=(*view.jobs, *(flow.row for flow in flows.values())))

    return with_rows


@contextlib.asynccontextmanager
async def _looking() -> AsyncIterator[Look]:
    """Yield what looks at jobs.  Inside a job it connects for each look, since an open connection prevents a move."""

    async def briefly(jobs: set[JobId], hold_s: float) -> ClusterView:
        await asyncio.sleep(hold_s)
        async with await engine.connect() as client:
            return await client.view_with(jobs)

    if inside_job():
        yield briefly
    else:
        async with await engine.connect() as client:
            yield client.view_with


def _tell_obstacles(jobs: Iterable[JobView], told: dict[JobId, str]) -> None:
    for job in jobs:
        text = "" if has_ended(job) else _obstacle(job)
        subject = STALLED if job.note_about == STALLED else job.state_word + (job.note_about or "")
        if not text:
            told.pop(job.id, None)
        elif told.get(job.id) != subject:
            told[job.id] = subject
            progress.show()
            click.echo(clean(f"omview: {job.name}: {text}", 1000), err=True)


def _line(jobs: Iterable[JobView]) -> str:
    """Return the progress bar of the first unfinished list."""
    queue = next((job.queue for job in jobs if job.queue and job.queue.is_list and not has_ended(job)), None)
    return progress.bar(queue.ended, queue.total, queue.words, queue.left_s) if queue else ""


def _obstacle(job: JobView) -> str:
    """Return why a job may not end unless the user does something, or ""."""
    if job.suspended and job.suspended != FOR_ROOM:
        return f"it is suspended. To resume it: omview resume {job.name}"
    if job.note_about == STALLED:
        return f"{STALLED}: {job.note}" if job.stalled else job.note
    if job.doubt is not None and job.doubt.missing and job.state is JobState.DOUBT:
        return f"{job.doubt.text}. See: omview jobs"
    held = job.queue is not None and job.queue.held and job.queue.waiting
    return job.note if held or job.state is JobState.LOST or job.note_about == "input" else ""


def _of_workflow(row: JobView) -> str:
    if not (row.status and row.queue):
        return ""
    return f"{row.note or row.queue.words}. See: omview jobs {row.name}"


def _remark(job: JobView, among_others: bool) -> str:
    """Return what the user should know about an ended job, or ""."""
    if job.queue and job.queue.is_list and job.status:
        step = "" if job.queue.in_foreground else f". To run the others again: omview retry {job.name}"
        return "; ".join(filter(None, (job.queue.words, job.note))) + step
    if job.status == 0:
        return job.note if job.queue or job.note_about == "leftovers" else ""
    status = ending(job.status, "exit status ", "ended by ") if among_others and job.status and not job.queue else ""
    return "; ".join(filter(None, (status, job.note)))
