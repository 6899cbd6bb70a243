"""`omview wait`: waits for the end of jobs and lists."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable

import click

from omcore.client import Client
from omcore.client.waiting import has_ended
from omcore.common.text import clean
from omcore.errors import EngineUnreachable
from omcore.types import JobId, JobView
from omview.cli import progress
from omview.cli.connect import view_with, with_client
from omview.cli.find import find_job

LOST = 255
PATIENCE_S = 60  # how long to wait for a restarting engine


@click.command()
@click.argument("job", nargs=-1, required=True)
def wait(job: tuple[str, ...]) -> int:
    """Wait until each JOB or list has ended, and exit with the status of the first one that has failed.

    The status of a list is 1 unless all its tasks are done. A signal gives 128 plus its number, and a lost job 255.
    Interrupting this command leaves the jobs running.
    """
    view = with_client(lambda client: view_with(client, *job))
    found = {one.id: one for one in (find_job(view, word) for word in job)}
    try:
        _follow(found)
    finally:
        progress.show()
    for one in found.values():
        if one.status != 0 and (text := _failure(one)):
            click.echo(clean(f"omview: {one.name}: {text}", 1000), err=True)
    status = next((one.status for one in found.values() if one.status != 0), 0)
    return LOST if status is None else status if status >= 0 else 128 - status


def _follow(found: dict[JobId, JobView]) -> None:
    heard = time.monotonic()

    async def watch(client: Client) -> None:
        nonlocal heard
        async for now in client.watch(*(job for job, view in found.items() if not has_ended(view))):
            heard = time.monotonic()
            found.update(now)
            progress.show(_line(found.values()))

    while time.monotonic() - heard < PATIENCE_S:
        with contextlib.suppress(EngineUnreachable):
            return with_client(watch)
        time.sleep(0.5)
    return with_client(watch)


def _line(jobs: Iterable[JobView]) -> str:
    """Return the progress bar of the first unfinished list."""
    queue = next((job.queue for job in jobs if job.queue and job.queue.is_list and not has_ended(job)), None)
    return progress.bar(queue.ended, queue.total, queue.words, queue.left_s) if queue else ""


def _failure(job: JobView) -> str:
    if job.queue and job.queue.is_list:
        return f"{job.queue.words}. To run the others again: omview retry {job.name}"
    return job.note
