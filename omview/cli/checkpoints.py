"""`omview checkpoint`, `checkpoints` and `restore`: take and list checkpoints, and restore a lost job."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import UsageError
from omcore.protocol.requests import Restore
from omcore.types import CheckpointView, replace
from omview.cli.connect import view_with, with_client
from omview.cli.doubts import cut_time
from omview.cli.find import find_job, find_with_checkpoints
from omview.cli.output import Cell, Column, as_json, print_json, print_table
from omview.cli.resolve import ask
from omview.format import age, freeze, size
from omview.json_text import Json

COLUMNS = (
    Column("JOB", cut=True),
    Column("NO", "right"),
    Column("WHEN"),
    Column("AGE", "right", keep=2),
    Column("SIZE", "right", keep=1),
    Column("FROZEN", "right", keep=3),
    Column("STORED ON", cut=True),
    Column("RESTORABLE ON", cut=True),
)


@click.command()
@click.argument("job")
def checkpoint(job: str) -> None:
    """Take a checkpoint of JOB now, and wait until it is stored.

    JOB must have been started with `omview run --checkpoint`.
    """

    async def session(client: Client) -> str:
        return await client.checkpoint(find_job(await view_with(client, job), job).id)

    click.echo(clean(with_client(session), 1000))


@click.command()
@click.argument("job", required=False)
@as_json
def checkpoints(job: str | None, as_json: bool) -> None:
    """List the checkpoints of JOB, or of all jobs, newest first.

    RESTORABLE ON lists the nodes that could restore the job with its files as they are now. Nodes that do not respond
    are left out.
    """

    async def session(client: Client) -> list[CheckpointView]:
        kept = await client.checkpoints()
        wanted = find_with_checkpoints(await view_with(client, job), kept, job).id if job else None
        return [one for one in kept if wanted in (None, one.job)]

    found = with_client(session)
    if as_json:
        print_json([_fields(one) for one in found])
    elif not found:
        click.echo("No checkpoints yet. A job gets its first within seconds of: omview run --checkpoint 10m -- COMMAND")
    else:
        print_table(COLUMNS, [_row(one) for one in found])
        for line in dict.fromkeys(f"{one.name} {one.why_not}" for one in found if one.why_not):
            click.echo(clean(line, 1000))


@click.command()
@click.argument("job")
@click.option("--at", default="", metavar="NO|TIME", help="Use this checkpoint, or the last one up to a time (12:40).")
@click.option(
    "--on",
    default="",
    metavar="NODE",
    help="Restore on NODE (default: where it ran, its home, or a node that stores the checkpoint).",
)
@click.option("--as-is", is_flag=True, help="Restore even if a file cannot be put back or verified.")
@click.option("--put-back", is_flag=True, help="Also undo what others have changed; newer data is set aside.")
@click.option("--dry-run", is_flag=True, help="Show what would be repeated or lost; change nothing.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask.")
def restore(job: str, at: str, on: str, as_is: bool, put_back: bool, dry_run: bool, yes: bool) -> None:
    """Restore JOB from its last checkpoint, and roll its files and output back to that moment.

    JOB must be lost, killed from outside or for lack of memory, or out of time. It then gets its time limit again.

    If a node that is not responding may still run the job, omview asks first. If the job's home is gone, a node that
    stores the checkpoint becomes its home.
    """

    async def session(client: Client) -> str:
        kept = await client.checkpoints()
        found = find_with_checkpoints(await view_with(client, job), kept, job)
        number = number_at([one for one in kept if one.job == found.id], at, time.time()) if at else 0
        request = Restore(found.id, number, on, yes, as_is, put_back=put_back)
        if dry_run or not yes:
            plan = await client.restore(replace(request, dry=True))
            told = clean(f"{plan.text} {plan.risk}".rstrip(), 2000)
            if dry_run:
                return f"Nothing was changed. Without --dry-run: {told}"
            if plan.risk:
                ask(told)
                request = replace(request, sure=True)
        return (await client.restore(request)).text

    click.echo(clean(with_client(session), 2000))


def number_at(kept: Sequence[CheckpointView], word: str, now: float) -> int:
    """Return the checkpoint that --at means: a number, or the last one up to a time of the past 24 hours."""
    if word.isdecimal():
        found = [one for one in kept if str(one.number) == word]
    else:
        form, span_s = ("%H:%M:%S", 1) if word.count(":") == 2 else ("%H:%M", 60)
        try:
            wanted, clock = time.strptime(word, form), time.localtime(now)
        except ValueError:
            raise UsageError(
                f"--at {ascii(word[:40])} is not a checkpoint number or a time.", "Examples: --at 7, --at 12:40"
            ) from None
        ago_s = sum(unit * (clock[at] - wanted[at]) for at, unit in ((3, 3600), (4, 60), (5, 1))) % 86400 + now % 1
        found = [one for one in kept if one.age_s > ago_s - span_s]
    if not found:
        raise UsageError(f"No checkpoint matches --at {word[:40]}.", "See: omview checkpoints")
    return found[0].number


def _row(one: CheckpointView) -> list[Cell | str]:
    when = cut_time(one.age_s), age(one.age_s)
    where = ", ".join(one.kept_on), ", ".join(one.goes_on) or "none of them"
    return [Cell(one.name, "bold"), str(one.number), *when, size(one.size_bytes), freeze(one.freeze_s), *where]


def _fields(one: CheckpointView) -> Json:
    return {
        "job": one.job,
        "name": one.name,
        "number": one.number,
        "age_s": round(one.age_s, 3),
        "size_bytes": one.size_bytes,
        "freeze_s": round(one.freeze_s, 3),
        "kept_on": list(one.kept_on),
        "goes_on": list(one.goes_on),
        "why_not": one.why_not or None,
    }
