"""`omview migrate`: move one job, show the steps, say how it ended."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable
from functools import partial

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import OmError, UsageError
from omcore.language import units
from omcore.protocol import requests
from omcore.types import (
    COPY_AHEAD,
    FILES,
    Check,
    ClusterView,
    Files,
    JobId,
    MoveChoice,
    MoveResult,
    MoveView,
    Pace,
    Step,
    replace,
)
from omcore.types.losses import Accepted
from omview import format as fmt
from omview.cli.connect import close_stream, view_with, with_client
from omview.cli.dry_run import print_dry_run
from omview.cli.find import SHORT_ID, find_job, find_node, find_part, node_name
from omview.cli.help_links import NOT_MOVED
from omview.cli.losses import asking, yes_option
from omview.cli.move_arguments import (
    best_for,
    check_order,
    checks_for,
    find_process,
    is_process,
    is_process_of_node,
    means_best,
    plan_for,
)
from omview.cli.output import as_json, paint, print_json, wants_colour
from omview.json_text import Json

SHOW = "omview jobs shows it as {:.8}"
ENDS = (Step.DONE, Step.BACK, Step.REFUSED)
Say = Callable[[str], None]
Attempt = Callable[[Accepted], Awaitable[MoveResult]]


@click.command()
@click.argument("job", metavar="JOB|PID")
@click.argument("node", required=False, default="")
@click.option("--to", default="", metavar="NODE", help="Another way to give NODE.")
@click.option(
    "--tcp",
    type=click.Choice(["refuse", "close"]),
    default=None,
    help="With open TCP connections, refuse the move or close them (default: the job's setting).",
)
@click.option(
    "--files",
    type=click.Choice(FILES),
    help="On NODE, use home's files except on shared disks (auto), only home's (home), or NODE's own (check). "
    "ship is the same as home. Default: the job's setting.",
)
@click.option("--limit", metavar="RATE", help="Limit the memory transfer to RATE bytes per second: 50M, 800K.")
@click.option(
    "--compress",
    type=click.Choice(["off", "zstd", "auto"]),
    help="Compress memory; auto does so while that is faster. Default: the source node's setting.",
)
@click.option(
    "--lazy/--plain",
    default=None,
    help="Ask for the shortest safe freeze, a copy ahead, despite --freeze and --no-ahead. "
    "--plain, the default, obeys those.",
)
@click.option(
    "--freeze",
    "freeze_s",
    type=float,
    metavar="SECONDS",
    help="Stop copying ahead once the expected freeze is this short (default: as short as possible).",
)
@click.option("--no-ahead", is_flag=True, help="Copy no memory while the job runs: freeze it at once.")
@click.option(
    "--park-images",
    "park",
    is_flag=True,
    help="For a job with file locks: keep an encrypted image on its home's disk while no copy of the job exists.",
)
@click.option(
    "--allow-unknown",
    is_flag=True,
    help="Move the job even if it holds a resource that is not known to survive a move.",
)
@yes_option
@click.option("--verify", is_flag=True, help="Also compare all memory with the original; the freeze is longer.")
@click.option("--container", is_flag=True, help="Allow a PID inside a container.")
@click.option("--dry-run", is_flag=True, help="Show what would happen; change nothing.")
@click.option("--cancel", is_flag=True, help="Cancel the move in progress; JOB continues where it was.")
@as_json
def migrate(
    job: str,
    node: str,
    to: str,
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
    yes: bool,
    container: bool,
    dry_run: bool,
    cancel: bool,
    as_json: bool,
) -> int:
    """Move a running JOB to NODE: a name, a number, `home` or `best`. `omview move` does the same.

    JOB is a name, an id, or a prefix of an id. If the move fails before its last step, the job continues where it was,
    and the exit status is 1. ^C does not stop the move; --cancel does, until the last step.

    If the move would lose something, you are asked first. Without a terminal, such a move needs --yes.

    JOB/PID, or the PID on this machine, moves one process of a job with its descendants. A small stand-in, the deputy,
    keeps its place. Moving the job `home` brings such processes back.

    Any other PID (up to 7 digits) is first adopted as a job, and leaves a deputy in its shell. It cannot use sudo
    afterwards. With `home`, it is adopted but not moved. NODE:PID is a process of any node, as in `omview ps`.
    """
    if node and to:
        raise click.UsageError("Give either NODE or --to, not both.")
    node = node or to
    if cancel == bool(node):
        missing = f"Name a NODE, or let omview choose one: omview migrate {job} best"
        raise click.UsageError("--cancel takes no NODE." if node else missing)
    paced = limit is not None or compress or freeze_s is not None or no_ahead or verify
    if cancel and (tcp or files or paced or lazy is not None or park or allow_unknown or container or dry_run or yes):
        raise click.UsageError("--cancel cannot be used with other options.")
    if cancel:
        with_client(lambda client: _cancel(client, job, as_json))
        return 0
    pace = Pace(_rate(limit), compress or "", not no_ahead, freeze_s or 0.0, verify)
    choice = MoveChoice(files, tcp or "", lazy)
    if dry_run:
        return print_dry_run(job, node, choice, container, as_json, allow_unknown)
    watched = sys.stdout.isatty() and not as_json
    name = job
    steps_shown: list[str] = []  # steps printed on the current line

    def tell(step: str) -> None:
        if steps_shown and steps_shown[-1].startswith(COPY_AHEAD) and step.startswith(COPY_AHEAD):
            click.echo("\r\x1b[K", nl=False, err=True)
        elif steps_shown and step.startswith(COPY_AHEAD):
            click.echo(err=True)  # its values change, so it has a line to itself
        steps_shown.append(step)
        click.echo(f"  {paint(step, 'faint', wants_colour())}", nl=False, err=True)

    async def agreed(client: Client, view: ClusterView, word: str, attempt: Attempt) -> MoveResult:
        async def checks() -> tuple[Check, ...]:
            if steps_shown:
                click.echo(err=True)
                steps_shown.clear()
            return await checks_for(client, view, word, node, choice, container, allow_unknown=allow_unknown)

        label = f"process {word}" if _is_any_process(view, word) else name
        return await asking(attempt, checks, name=label, verb="move", yes=yes)

    async def session(client: Client) -> tuple[str, MoveResult]:
        nonlocal name, node
        view = await view_with(client, job)
        check_order(view, job, node)
        plan = None
        if means_best(view, node):
            plan = await plan_for(client, view, job, choice, container)
            node = await best_for(client, view, plan)
        part, word = find_part(view, job), job
        only_for_jobs = tcp or paced or lazy is not None or park
        if only_for_jobs and _is_any_process(view, job):
            plan = plan or await plan_for(client, view, job, choice, container)
            word = plan.job if plan.job and not plan.part_of else job
        if part is not None or _is_any_process(view, word):
            if only_for_jobs:
                raise UsageError(
                    "--tcp, --limit, --compress, --freeze, --no-ahead, --verify, --lazy and --park-images"
                    " are for jobs.",
                    "Move it without them." if part else f"Adopt it first: omview migrate {job} home",
                )
            if part is None:
                to = "home" if node == "home" else find_node(view, node).name
                key = None if is_process(view, job) else await find_process(client, view, job)
                target = partial(client.adopt_at, key) if key else partial(client.adopt, int(job))
                adopt = partial(target, to, files, container, allow_unknown)
                adoption = agreed(client, view, job, lambda accept: adopt(accept=accept))
                return f"process {job}", await _adopted(adoption, node_name(view, key.node if key else view.number), to)
            leave = partial(client.move_part, part[0].id, part[1], node, files, allow_unknown)
            return job, await agreed(client, view, job, lambda accept: leave(accept=accept))
        found = find_job(view, word)
        name = found.name or found.id[:SHORT_ID]
        to = "home" if node == "home" else find_node(view, node).name
        source = node_name(view, found.node)
        try:
            say = None if as_json else tell if watched else _quiet
            order = requests.Migrate(
                job=found.id,
                to=to,
                tcp=tcp or "",
                files=files,
                pace=pace,
                lazy=lazy,
                park=park,
                allow_unknown=allow_unknown,
            )
            result = await agreed(
                client, view, found.id, lambda accept: _move(client, replace(order, accept=accept), say, found.note)
            )
        except OmError as error:
            goal = node_name(view, found.home) if to == "home" else to
            result = MoveResult(found.id, source, goal, ok=False, error=error.text, hint=error.hint, code=error.code)
        return name, result

    try:
        name, result = with_client(session)
    except KeyboardInterrupt:
        text = f"omview: the move of {name} continues. To cancel it: omview migrate --cancel {name}"
        click.echo(f"{chr(10) if steps_shown else ''}{text}", err=True)
        raise
    except OmError as error:
        if not as_json:
            raise
        result = MoveResult(JobId(""), "", node, ok=False, error=error.text, hint=error.hint, code=error.code)
    finally:
        if steps_shown:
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
        reason = result.error or f"{name} was not moved, and no reason was given."
        raise OmError(reason, result.hint, code=result.code or NOT_MOVED)
    return 0 if result.ok else 1


def _is_any_process(view: ClusterView, word: str) -> bool:
    return is_process(view, word) or is_process_of_node(view, word)


async def _adopted(adoption: Awaitable[MoveResult], here: str, to: str) -> MoveResult:
    """Return the result of an adoption, also of one that fails."""
    try:
        return await adoption
    except OmError as error:
        goal = here if to == "home" else to
        return MoveResult(JobId(""), here, goal, ok=False, error=error.text, hint=error.hint, code=error.code)


def move_fields(name: str, result: MoveResult) -> Json:
    """Return a move for --json. `error` and `hint` appear only on failure, and `losses` only if there are any."""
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


async def _cancel(client: Client, word: str, as_json: bool) -> None:
    job = find_job(await view_with(client, word), word).id
    result = await client.cancel_move(job)
    if as_json:
        print_json({"job": job, "result": result})
    else:
        click.echo(result)


def _rate(text: str | None) -> int:
    """Parse a rate such as "50M" into bytes per second; None gives 0. Raises `click.UsageError`."""
    if text is None:
        return 0
    rate = units.parse(text.strip().lower().removesuffix("/s"), units.BYTES)
    if rate is None or 0 < rate < 1:  # rounded down to 0, it would mean no limit
        raise click.UsageError(f"--limit {text[:40]!r} is not a rate. Use a value such as 50M or 800K.")
    return int(rate)


async def _move(client: Client, order: requests.Migrate, say: Say | None, old_note: str) -> MoveResult:
    terms = order.tcp, order.files, order.pace, order.lazy, order.park, order.allow_unknown
    if say is None:
        return await client.migrate(order.job, order.to, *terms, accept=order.accept)
    watcher = asyncio.create_task(_watch(client, order.job, say, old_note))
    try:
        return await client.migrate(order.job, order.to, *terms, accept=order.accept)
    finally:
        watcher.cancel()
        with contextlib.suppress(asyncio.CancelledError, OmError):
            await watcher


async def _watch(client: Client, job: JobId, say: Say, old_note: str) -> None:
    """Print each step of the job's move as it begins, and what the move is waiting for, if anything."""
    said: list[Step] = []
    noted, forecast_shown = "", False
    stream = client.snapshots()
    try:
        async for view in stream:
            for move in view.moves:
                if move.job != job or move.step in ENDS:
                    continue
                if not forecast_shown and (words := _forecast_text(move)):
                    forecast_shown = True
                    say(words)
                if move.copies_ahead:
                    say(f"{COPY_AHEAD} {fmt.moved(move)}")
                elif move.step not in said:
                    said.append(move.step)
                    say(move.step.value)
            note = next((one.note for one in view.jobs if one.id == job), "")
            is_open = any(move.job == job and move.step not in ENDS for move in view.moves)
            # The reason for a failed attempt is printed with the result.
            from_attempt = any(move.job == job and move.step in ENDS and note in move.error for move in view.moves)
            if note not in ("", old_note) and not noted and is_open and not from_attempt:
                noted = note
                click.echo(f"\nomview: {note}", err=True)
    finally:
        await close_stream(stream)


def _quiet(step: str) -> None:
    """Ignore a step of the move. Used when the output is not a terminal."""


def _forecast_text(move: MoveView) -> str:
    """Return the forecast of a move as text, or "" until both nodes have been asked."""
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
