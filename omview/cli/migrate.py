"""`omview migrate`: move one job, show the steps, say how it ended."""

from __future__ import annotations

import asyncio
import contextlib
import re
import sys
from collections.abc import Callable

import click

from omcore.client import Client
from omcore.errors import OmError, UsageError
from omcore.protocol import requests
from omcore.text import clean
from omcore.types import COPY_AHEAD, FILES, ClusterView, Files, JobId, MoveChoice, MoveResult, MoveView, Pace, Step
from omview import format as fmt
from omview.cli.connect import close_stream, view_with, with_client
from omview.cli.dry_run import foretell, is_process
from omview.cli.find import SHORT_ID, find_job, find_node, find_part, node_name
from omview.cli.listing import as_json
from omview.cli.output import paint, print_json, wants_colour
from omview.json_text import Json

SHOW = "omview jobs shows it as {:.8}"
ENDS = (Step.DONE, Step.BACK, Step.REFUSED)
Say = Callable[[str], None]


@click.command()
@click.argument("job", metavar="JOB|PID")
@click.argument("node", required=False, default="")
@click.option(
    "--tcp",
    type=click.Choice(["refuse", "close"]),
    default=None,
    help="What open connections do this time; not given: as the job was started.",
)
@click.option(
    "--files",
    type=click.Choice(FILES),
    help="Where it finds its files there: the same ones must be there (check), they go along (ship), or they are "
    "home's (home); not given: as the job was started.",
)
@click.option("--limit", metavar="RATE", help="Bytes of memory a second at most, e.g. 50M or 800K.")
@click.option(
    "--compress",
    type=click.Choice(["off", "zstd", "auto"]),
    help="Compress memory on its way, where both nodes have zstd; auto: while that is faster. Not given: as the "
    "settings of the job's node say.",
)
@click.option(
    "--lazy/--plain",
    default=None,
    help="Let it run before its memory is there, or not; not given: as the job was started.",
)
@click.option(
    "--freeze",
    "freeze_s",
    type=float,
    metavar="SECONDS",
    help="Copy memory ahead only until the job would stand still this long; not given: as short as it gets.",
)
@click.option("--no-ahead", is_flag=True, help="Copy no memory while the job runs: freeze it at once.")
@click.option(
    "--park-images",
    "park",
    is_flag=True,
    help="For a job that holds file locks: its home keeps its memory on disk, encrypted, while no copy of it lives.",
)
@click.option(
    "--allow-unknown",
    is_flag=True,
    help="Move it although it holds something of which omview does not know whether it survives a move.",
)
@click.option("--verify", is_flag=True, help="Also compare all memory with the original; the freeze is longer.")
@click.option("--container", is_flag=True, help="PID may be a member of a container.")
@click.option("--dry-run", is_flag=True, help="Say all that would happen, and do nothing.")
@click.option("--cancel", is_flag=True, help="Take the running move of JOB back: it goes on where it was.")
@as_json
def migrate(
    job: str,
    node: str,
    tcp: str | None,
    files: Files | None,
    limit: str | None,
    compress: str | None,
    lazy: bool | None,
    freeze_s: float | None,
    no_ahead: bool,
    verify: bool,
    park: bool,
    allow_unknown: bool,
    container: bool,
    dry_run: bool,
    cancel: bool,
    as_json: bool,
) -> int:
    """Move JOB to NODE (a name, a number, or `home`) while it runs.

    JOB is a name, an id, or the beginning of an id. JOB/PID, or just the PID on this machine, is one process of a job:
    it goes alone, with all below it, and a deputy keeps its place; `home` brings the parts of a job back. Any other
    PID, a number below 8 digits, is adopted where the engine is run by root: what it was in its shell is a deputy from
    then on; with `home` it is adopted and stays. Whatever goes wrong before the last step leaves it running where it
    was; the exit code is then 1. ^C leaves the move going on; `omview migrate --cancel JOB` takes
    it back, until the last step.
    """
    if cancel == bool(node):
        raise click.UsageError("Name a NODE, or --cancel." if not node else "--cancel takes no NODE.")
    paced = limit is not None or compress or freeze_s is not None or no_ahead or verify
    if cancel and (tcp or files or paced or lazy is not None or park or allow_unknown or container or dry_run):
        raise click.UsageError("--cancel takes a running move back; it goes with no other option.")
    if cancel:
        click.echo(with_client(lambda client: _cancel(client, job)))
        return 0
    pace = Pace(_rate(limit), compress or "", not no_ahead, freeze_s or 0.0, verify)
    if dry_run:
        return foretell(job, node, MoveChoice(files, tcp or "", lazy), container, as_json, allow_unknown)
    watched = sys.stdout.isatty() and not as_json
    name = job
    told: list[str] = []  # steps on the line that is not ended yet

    def tell(step: str) -> None:
        if told and told[-1].startswith(COPY_AHEAD) and step.startswith(COPY_AHEAD):
            click.echo("\r\x1b[K", nl=False, err=True)
        elif told and step.startswith(COPY_AHEAD):
            click.echo(err=True)  # its figures change, so it has a line to itself
        told.append(step)
        _step_line(step)

    async def session(client: Client) -> tuple[str, MoveResult]:
        nonlocal name
        view = await view_with(client, job)
        part = find_part(view, job)
        if part is not None or is_process(view, job):
            if tcp or paced or lazy is not None or park:
                raise UsageError(
                    "--tcp, --limit, --compress, --freeze, --no-ahead, --verify, --lazy and --park-images"
                    " are for jobs.",
                    "Move it without them." if part else "omview migrate PID home, first",
                )
            if part is None:
                return await _adopt(client, view, job, node, files, container, allow_unknown)
            return job, await client.move_part(part[0].id, part[1], node, files, allow_unknown)
        found = find_job(view, job)
        name = found.name or found.id[:SHORT_ID]
        to = "home" if node == "home" else find_node(view, node).name
        source = node_name(view, found.node)
        try:
            say = None if as_json else tell if watched else _quiet
            order = requests.Migrate(found.id, to, tcp or "", files, pace, lazy, park, allow_unknown)
            result = await _move(client, order, say, found.note)
        except OmError as error:
            goal = node_name(view, found.home) if to == "home" else to
            result = MoveResult(found.id, source, goal, ok=False, error=error.text, hint=error.hint)
        return name, result

    try:
        name, result = with_client(session)
    except KeyboardInterrupt:
        text = f"omview: the move of {name} goes on. To take it back: omview migrate --cancel {name}"
        click.echo(f"{chr(10) if told else ''}{text}", err=True)
        raise
    except OmError as error:
        if not as_json:
            raise
        result = MoveResult(JobId(""), "", node, ok=False, error=error.text, hint=error.hint)
    finally:
        if told:
            click.echo(err=True)
    if as_json:
        print_json(move_fields(name, result))
    elif result.ok and result.source == result.dest:
        click.echo(f"adopted {name} on {result.dest}  frozen {result.freeze_s or 0:.2f} s  {SHOW.format(result.job)}")
    elif result.ok:
        click.echo(_summary(name, result))
        for loss in result.losses:
            click.echo(f"omview: warning: {clean(loss, 400)}.", err=True)
    else:
        raise OmError(result.error or f"{name} was not moved, and no reason was given.", result.hint)
    return 0 if result.ok else 1


async def _adopt(
    client: Client, view: ClusterView, pid: str, node: str, files: Files | None, container: bool, allow_unknown: bool
) -> tuple[str, MoveResult]:
    """Adopt a process that nobody started as a job."""
    to = "home" if node == "home" else find_node(view, node).name
    here = node_name(view, view.number)
    try:
        result = await client.adopt(int(pid), to, files, container, allow_unknown)
    except OmError as error:
        goal = here if to == "home" else to
        result = MoveResult(JobId(""), here, goal, ok=False, error=error.text, hint=error.hint)
    return f"process {pid}", result


def move_fields(name: str, result: MoveResult) -> Json:
    """A move for --json; `error` and `hint` are there only where it failed, and `losses` where it had some."""
    fields: dict[str, Json] = {
        "job": result.job or name,
        "from": result.source,
        "to": result.dest,
        "ok": result.ok,
        "freeze_s": round(result.freeze_s, 6) if result.freeze_s is not None else None,
        "total_s": round(result.total_s, 6),
        "bytes": result.bytes,
        "forecast_freeze_s": result.forecast_freeze_s,
        "forecast_total_s": result.forecast_total_s,
        "files_bytes": result.files_bytes,
        "ahead_bytes": result.ahead.bytes_done if result.ahead else 0,
        "ahead_rounds": result.ahead.rounds if result.ahead else 0,
    }
    if result.losses:
        fields["losses"] = list(result.losses)
    if not result.ok:
        fields["error"] = result.error
        fields["hint"] = result.hint
    return fields


async def _cancel(client: Client, word: str) -> str:
    view = await view_with(client, word)
    return await client.cancel_move(find_job(view, word).id)


def _rate(text: str | None) -> int:
    """Bytes a second from "50M"; 0 for None. Raises `click.UsageError`."""
    if text is None:
        return 0
    found = re.fullmatch(r"(\d{1,12})([KMG]?)(?:i?B)?(?:/s)?", text.strip(), re.IGNORECASE)
    if found is None:
        raise click.UsageError(f"--limit {text[:40]!r} is no rate: for example 50M or 800K.")
    return int(found[1]) << {"": 0, "K": 10, "M": 20, "G": 30}[found[2].upper()]


async def _move(client: Client, order: requests.Migrate, say: Say | None, old_note: str) -> MoveResult:
    terms = order.tcp, order.files, order.pace, order.lazy, order.park, order.allow_unknown
    if say is None:
        return await client.migrate(order.job, order.to, *terms)
    watcher = asyncio.create_task(_watch(client, order.job, say, old_note))
    try:
        return await client.migrate(order.job, order.to, *terms)
    finally:
        watcher.cancel()
        with contextlib.suppress(asyncio.CancelledError, OmError):
            await watcher


async def _watch(client: Client, job: JobId, say: Say, old_note: str) -> None:
    """Say each step of the job's running move once, as it begins, and whom it waits for, if it does."""
    said: list[Step] = []
    noted, promised = "", False
    stream = client.snapshots()
    try:
        async for view in stream:
            for move in view.moves:
                if move.job != job or move.step in ENDS:
                    continue
                if not promised and (words := _promise(move)):
                    promised = True
                    say(words)
                if move.copies_ahead:
                    say(f"{COPY_AHEAD} {fmt.moved(move)}")
                elif move.step not in said:
                    said.append(move.step)
                    say(move.step.value)
            note = next((one.note for one in view.jobs if one.id == job), "")
            is_open = any(move.job == job and move.step not in ENDS for move in view.moves)
            # Why a try has failed comes with the result.
            of_a_try = any(move.job == job and move.step in ENDS and note in move.error for move in view.moves)
            if note not in ("", old_note) and not noted and is_open and not of_a_try:
                noted = note
                click.echo(f"\nomview: {note}", err=True)
    finally:
        await close_stream(stream)


def _quiet(step: str) -> None:
    """Into a pipe no steps are told."""


def _step_line(step: str) -> None:
    click.echo(f"  {paint(step, 'faint', wants_colour())}", nl=False, err=True)


def _promise(move: MoveView) -> str:
    """What is expected, as soon as both ends have been asked."""
    if move.forecast_freeze_s is None or move.forecast_total_s is None:
        return ""
    return f"forecast: frozen {move.forecast_freeze_s:.2f} s, {move.forecast_total_s:.1f} s in all "


def _summary(name: str, result: MoveResult) -> str:
    said = f" (forecast {result.forecast_freeze_s:.2f} s)" if result.forecast_freeze_s is not None else ""
    frozen = f"frozen {result.freeze_s:.2f} s{said}  " if result.freeze_s is not None else ""
    size = fmt.size(result.bytes)
    ahead = ""
    if result.ahead is not None:
        why = result.ahead.given_up
        ahead = f", copy ahead given up: {why}" if why else f", {fmt.size(result.ahead.bytes_done)} of it copied ahead"
    files = f", {fmt.size(result.files_bytes)} of files went along" if result.files_bytes else ""
    more = ahead + files + (", all memory verified" if result.verified else "")
    return f"moved {name}  {result.source} -> {result.dest}  {frozen}{size} in {result.total_s:.1f} s{more}"
