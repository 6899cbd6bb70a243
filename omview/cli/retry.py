"""`omview retry`: runs failed tasks again, with their lines as the user has corrected them."""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Sequence

import click

from omcore.client import Client, Elsewhere
from omcore.common.text import clean
from omcore.errors import UsageError
from omcore.host.linux.user_name import user_name
from omcore.types import ClusterView, JobView, TaskView
from omcore.types.queue import LONGEST_COMMAND, MOST_CORES
from omview.cli.connect import view_with, with_client
from omview.cli.find import find_task, node_name
from omview.cli.list_file import read_commands
from omview.cli.sizes import long_seconds, size

_PAGE_BYTES = 100_000


@click.command()
@click.argument("job", metavar="LIST")
@click.option("--mem", callback=size, metavar="SIZE", help="Memory that each task needs (2G).")
@click.option("--cores", type=click.IntRange(1, MOST_CORES), metavar="N", help="Cores that each task needs.")
@click.option("--time", "time_s", callback=long_seconds, metavar="TIME", help="How long each task may run (2h).")
def retry(job: str, mem: int, cores: int | None, time_s: float) -> None:
    """Run the failed and cancelled tasks of a list again, or one of them: sweep.17

    Tasks that are done are not repeated. If you have corrected the list's file, the corrected lines run.
    A job that was cancelled before it started, as by --after, is queued again.

    The options apply to every task of the list that starts from then on. `omview tasks` says what the tasks have used.
    """

    async def session(client: Client) -> str:
        view = await view_with(client, job)
        found, number = find_task(view, job)
        if found.task_of:
            raise UsageError(f"{found.name} is running.", f"To cancel it: omview kill {found.name}")
        if not found.queue:
            raise UsageError(f"{found.name} is not a list of tasks.", "Start it again with omview run.")
        if found.queue.is_list and (remark := await _take_corrections(client, view, found, number)):
            click.echo(f"omview: {clean(remark, 1000)}", err=True)
        return await client.retry(found.id, number, cores=cores or 0, mem_bytes=mem, time_s=time_s)

    click.echo(clean(with_client(session), 400))


async def _take_corrections(client: Client, view: ClusterView, job: JobView, number: int | None) -> str:
    """Give the engine the lines that were corrected in the list's file.  Return what the user should know."""
    if not (job.queue and job.queue.failed + job.queue.cancelled + job.queue.waiting):
        return ""
    if Elsewhere.host or job.home != view.number or job.user != user_name(os.getuid()):
        return f"the lines run as they were queued. Only {job.user} on {node_name(view, job.home)} can correct them."
    if not (path := await client.source(job.id)) or not _is_own_file(path):
        return ""
    tasks = [task async for task in client.tasks(job.id)]
    try:
        lines = read_commands(path)
    except UsageError as error:
        return f"the lines run as they were queued: {error.text.removesuffix(' Nothing was run.')}"
    if why := _why_no_correction(tasks, lines):
        anew = f"To run the file as it is now: omview run -d --each {shlex.quote(path)}"
        return f"the lines run as they were queued, because {path} {why}. {anew}"
    meant = (task for task in tasks if task.state not in ("done", "running") and number in (None, task.number))
    corrected = {task.number: line for task in meant if (line := lines[task.number - 1]) != task.command}
    if not corrected:
        return ""
    await _send(client, job, corrected)
    count, first = f"{len(corrected):,} corrected line{' was' if len(corrected) == 1 else 's were'}", min(corrected)
    return f"{count} taken from {path}. Task {first} is now: {clean(corrected[first], 200)}"


def _is_own_file(path: str) -> bool:
    """Return whether this is still a file of the user's.  In /tmp, somebody else may have taken its name."""
    try:
        info = os.lstat(path)
    except OSError:
        return False
    return stat.S_ISREG(info.st_mode) and info.st_uid == os.getuid()


def _why_no_correction(tasks: Sequence[TaskView], lines: Sequence[str]) -> str:
    """Return why these lines may be another list, whose order says nothing about the tasks; or ""."""
    if len(lines) != len(tasks):
        return f"now has {len(lines):,} commands instead of {len(tasks):,}"
    if any(len(line.encode()) > LONGEST_COMMAND for line in lines):
        return "has a command that is too long"
    other = next((task for task in tasks if task.state == "done" and task.command != lines[task.number - 1]), None)
    return f"has also changed for task {other.number}, which is done" if other else ""


async def _send(client: Client, job: JobView, corrected: dict[int, str]) -> None:
    page, size = {}, 0
    for count, (number, line) in enumerate(corrected.items(), 1):
        page[number] = line
        size += len(line) + 8
        if size > _PAGE_BYTES or count == len(corrected):
            await client.correct(job.id, page)
            page, size = {}, 0
