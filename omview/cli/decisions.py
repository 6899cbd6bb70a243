"""`omview decisions` and `omview why`: what the balancers decided, and why.  See docs/reference/json.md."""

from __future__ import annotations

import asyncio
import contextlib
import time

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import OmError, UsageError
from omcore.protocol.requests import Decisions
from omcore.types import (
    BY_PROCESSOR,
    ClusterView,
    Considered,
    DecisionView,
    EventView,
    JobState,
    JobView,
    MoveView,
    Step,
    Thought,
    Weighed,
    replace,
)
from omcore.types.jobs import LEAVES
from omview import format as fmt
from omview.cli import failures, staying
from omview.cli.connect import first_view, view_with, with_client
from omview.cli.doubts import doubt_lines
from omview.cli.find import find_job, find_part, find_task, find_workflow, node_name
from omview.cli.output import Cell, Column, as_json, print_json, print_line, print_table
from omview.cli.workflow_rows import story_of
from omview.format import about, freeze, gain, load, mem
from omview.model.cluster import per_core
from omview.model.decisions import RESULTS, decision_fields, measured, move_decided
from omview.model.home_files import dependence
from omview.model.job_rows import row_label
from omview.model.move_log import asked_by
from omview.model.typed import moment
from omview.model.use import needed
from omview.model.workflows import error_of, workflows

SHOWN = 5
FOLLOW_S, PLAN_S = 1.0, 10.0
_OVER = (JobState.ENDED, JobState.LOST)
REMEMBERED = 4000  # decisions remembered, so that none is printed twice
STYLES = {Thought.ACCEPTED: "good", Thought.REFUSED: "bad", Thought.ACCEPTABLE: ""}

until = click.option(
    "--until", metavar="TIME", default="", help="Show the last decisions before TIME: 03:00, 'yesterday 22:15', 2h."
)


@click.command()
@click.option("--here", is_flag=True, help="Only what this node decided.")
@click.option("--follow", "-f", is_flag=True, help="Keep printing decisions as they are made, until ^C.")
@until
@as_json
def decisions(here: bool, follow: bool, until: str, as_json: bool) -> None:
    """Show which jobs were moved automatically and why, and why none could leave an overloaded node.

    Turn balancing on with `omview node all balance on`. Decisions are kept for 30 days. --follow --json prints one JSON
    object per line.
    """
    age_s = _age_s(until)
    if follow and until:
        raise UsageError("--follow and --until cannot be used together.", "leave one of them out")
    if follow:
        with_client(lambda client: _follow(client, here, as_json))
        return

    async def look(client: Client) -> tuple[ClusterView, Decisions]:
        return await first_view(client), await client.decisions(not here, age_s=age_s)

    view, found = with_client(look)
    view = replace(view, moves=found.moves + view.moves)
    if as_json:
        print_json([decision_fields(view, one, _move(view, one)) for one in found.decisions])
        return
    if not found.decisions:
        when = "until then" if until else "yet"
        click.echo(f"Nothing was decided {when}. To turn on automatic balancing: omview node all balance on")
    else:
        print_table(
            [
                Column("AGO", "right"),
                Column("NODE"),
                Column("LOAD", "right"),
                Column("JOB"),
                Column("TO"),
                Column("WHY", cut=True),
            ],
            [_row(view, one) for one in found.decisions],
        )
    for name in found.silent:
        click.echo(f"{name} did not answer.", err=True)


def _age_s(until: str) -> float:
    now = time.time()
    return now - moment(until, now) if until else 0.0


async def _follow(client: Client, here: bool, as_json: bool) -> None:
    """Print new decisions every second. Those already printed are recognised by their values, which are unique."""
    seen: dict[tuple[object, ...], None] = {}
    silent: tuple[str, ...] = ()
    while True:
        view, found = await first_view(client), await client.decisions(not here)
        for one in reversed(found.decisions):
            key = (one.node, one.job, one.dest, one.rule, one.load, one.gain_s, one.why)
            if key not in seen:
                print_line(decision_fields(view, one)) if as_json else click.echo(_line(view, one))
            seen.pop(key, None)
            seen[key] = None
        for gone in list(seen)[: max(0, len(seen) - REMEMBERED)]:
            del seen[gone]
        for name in found.silent:
            if name not in silent:
                click.echo(f"{name} did not answer.", err=True)
        silent = found.silent
        await asyncio.sleep(FOLLOW_S)


def _line(view: ClusterView, one: DecisionView) -> str:
    """Format a balancer decision as one line, with the time of day."""
    then = time.strftime("%H:%M:%S", time.localtime(time.time() - one.age_s))
    goes = f"{one.name or 'nothing'} " + ("stays" if one.dest is None else f"-> {node_name(view, one.dest)}")
    return clean(f"{then}  {node_name(view, one.node)}  {_load(view, one)}  {goes}  {one.rule.value}: {one.why}", 400)


@click.command()
@click.argument("job")
@until
@as_json
def why(job: str, until: str, as_json: bool) -> None:
    """Explain why JOB was moved or stayed, what it waits for in the queue, or why it or its tasks failed.

    Each decision shows the nodes and jobs that were considered, why they were rejected, and the move's forecast and
    result. Moves requested by a user or a drain are listed too. JOB may have ended up to 30 days ago.

    For a job with several busy processes, it says why they stay. JOB/PID means one of them. It also says whether
    the job depends on its home for files.
    """
    age_s = _age_s(until)
    task, failed = ("", []) if as_json else with_client(lambda client: _failures(client, job))
    if task:
        click.echo("\n".join(failed))
        with contextlib.suppress(UsageError):  # it has never moved
            _why(task, age_s, as_json, [])
    else:
        _why(job, age_s, as_json, failed)


async def _failures(client: Client, word: str) -> tuple[str, list[str]]:
    """Return the lines about an end or about failures, and before them whose moves follow, if they say all else."""
    if flow := find_workflow(view := await view_with(client, word), word):
        return word, story_of(flow)
    try:
        job, number = find_task(view, word)
    except UsageError:  # the log may still know it
        return "", []
    if number is not None:
        return word, await failures.story(client, job, number)
    if job.queue is None and job.doubt is not None and job.state not in _OVER:
        return "", doubt_lines(job, job.doubt)[2:]  # the choices; `_note` has the reason
    flows = (one for one in workflows(view.jobs).values() if one.submitter and one.submitter.id == job.id)
    steps = [line for one in flows for line in story_of(one, below_job=True)]
    if job.queue is None:
        return "", [*(await failures.end_of(client, view, job) if job.state in _OVER else []), *steps]
    if error := error_of(job):
        head = clean(f"{row_label(job)}: {error}", 1000)
        return f"{job.name}.1", [head, *await failures.end_of_batch_job(client, job), *steps]
    lines = [f"Each task {words}."] if (words := needed(job)) else []
    with contextlib.suppress(OmError):  # another user's list, or its home is off
        if job.queue.is_list and job.queue.failed:
            lines += await failures.story(client, job, None)
    return "", [*lines, *steps]


def _why(job: str, age_s: float, as_json: bool, failed: list[str]) -> None:
    of_files: list[str] = []

    async def look(client: Client) -> tuple[ClusterView, Decisions, str, str, list[str]]:
        view, found, name, note = await _about(client, job, age_s)
        of_files.extend(() if as_json or age_s else await _dependence(client, view, name))
        return view, found, name, note, [] if as_json else await _failures_of_parts(client, view, name, age_s)

    view, found, name, note, of_parts = with_client(look)
    view = replace(view, moves=found.moves + view.moves)
    went = [one for one in found.decisions if one.dest is not None][:SHOWN]
    lately = [one for at, one in enumerate(found.decisions) if at < SHOWN or one in went]
    if as_json:
        print_json([decision_fields(view, one, _move(view, one)) for one in lately])
        return
    if note:
        click.echo(f"{name}: {clean(note, 1000).rstrip('.')}." + "\n" * bool(lately or found.moves))
    for line in (*failed, *of_files):
        click.echo(line)
    spread = [line for one in view.jobs if one.name == name for line in staying.story(view, one)]
    spread = (spread or _former_parts(view, name)) + of_parts
    if spread:
        click.echo("\n".join(spread) + "\n" * bool(lately or found.moves))
    has_ended = bool(failed) and any(one.name == name and one.state in _OVER for one in view.jobs)
    if not (
        lately
        or spread
        or note
        or has_ended
        or any(job.name == name and (job.queue or job.suspended) for job in view.jobs)
    ):
        click.echo(f"No balancer decided anything about {name} lately; `omview decisions` shows the others.")
        runners = {one.node for one in view.jobs if one.name == name and one.state is JobState.RUNNING}
        for node in (one for one in view.nodes if one.number in runners and not one.info.settings.balance):
            click.echo(f"Balancing is off on {node.name}. To switch it on: omview node all balance on")
    requested = [move for move in found.moves if move.by != "balancer"][:SHOWN]
    story: list[tuple[float, DecisionView | str]] = [(one.age_s, one) for one in lately]
    story += [(move.started_age_s, _requested_move_line(view, move)) for move in requested]
    story += [(one.age_s, clean(f"{_ago(one.age_s)}: {one.text}", 1000)) for one in _interruptions(view, name, age_s)]
    for at, (_, one) in enumerate(sorted(story, key=lambda pair: pair[0])):
        if at:
            click.echo()
        _explain(view, one) if isinstance(one, DecisionView) else click.echo(one)


async def _dependence(client: Client, view: ClusterView, name: str) -> list[str]:
    """Return the line that says whether a job depends on its home for files, if that is known."""
    job, plan = next((one for one in view.jobs if one.name == name and one.state not in _OVER), None), None
    if job is not None and job.queue is None and job.state is JobState.RUNNING and job.node == job.home:
        with contextlib.suppress(OmError, TimeoutError):
            async with asyncio.timeout(PLAN_S):
                plan = await client.plan(job.id)
    return [clean(line, 400)] if job and (line := dependence(view, job, plan)) else []


def _interruptions(view: ClusterView, name: str, age_s: float) -> list[EventView]:
    """Return the recent events in which a job was in trouble or came back, for example from a checkpoint."""
    ages = (job.age_s + (job.ended_at and time.time() - job.ended_at) for job in view.jobs if job.name == name)
    started_s = min(ages, default=0.0)  # events know only names, which an earlier job may have had
    events = (one for one in view.events if one.subject == name and one.kind in ("error", "back"))
    return [one for one in events if age_s <= one.age_s <= started_s][:SHOWN]


def _former_parts(view: ClusterView, name: str) -> list[str]:
    """Return a line for each recent move of a job's parts, whose decisions are kept under their own names."""
    moves = [move for move in view.moves if move.name.startswith(f"{name}/") and move.step is Step.DONE][:SHOWN]
    lines = [f"{_ago(move.started_age_s)}: {move.name} went to {node_name(view, move.dest)}" for move in moves]
    return [clean(line, 400) for line in (*lines, f"For the reasons: omview why {moves[0].name}")] if moves else []


async def _failures_of_parts(client: Client, view: ClusterView, name: str, age_s: float) -> list[str]:
    """Return a line for each recent failure to move a process out of a listed job, newest first."""
    ages = [job.age_s + (job.ended_at and time.time() - job.ended_at) for job in view.jobs if job.name == name]
    if not ages:
        return []
    found = await client.decisions(age_s=age_s)
    # A process can be refused before its move has a record, so the balancer's failures come from its decisions.
    failed = [(one.age_s, one.name, one.dest, one.outcome) for one in found.decisions if _has_failed(one)]
    for move in found.moves:
        if move.by != "balancer" and move.step in (Step.BACK, Step.REFUSED):
            failed.append((move.started_age_s, move.name, move.dest, move.error))
    own = [one for one in failed if one[1].startswith(f"{name}/") and one[0] <= min(ages)]
    return [
        clean(f"{_ago(when)}: {part} could not move to {node_name(view, dest)}: {error}", 500)
        for when, part, dest, error in sorted(own, key=lambda one: one[0])[:SHOWN]
        if dest is not None
    ]


def _has_failed(one: DecisionView) -> bool:
    return one.outcome not in ("", Step.DONE.value)


async def _about(client: Client, word: str, age_s: float) -> tuple[ClusterView, Decisions, str, str]:
    """Return the cluster view and a job's decisions, name and note. An unlisted job is looked up in the log."""
    view = await view_with(client, word)
    try:
        job = find_job(view, word)
    except UsageError:
        found = await client.decisions(job=clean(word, 200), age_s=age_s)
        if part := _process(view, word):
            if reason := staying.reason_for(*part):
                note = LEAVES if reason.why == LEAVES else f"it stays with its job: {staying.sentence(reason)}"
                return view, found, word, note
            if not found.moves:
                text = f"{part[0].name} has no process {part[1]} that is busy beside another."
                raise UsageError(text, f"See: omview why {part[0].name}") from None
        if not word or not found.moves or any(one.name == word for one in view.jobs):
            raise
        return view, found, found.moves[0].name, ""
    found = await client.decisions(job=job.id, age_s=age_s)
    view = replace(view, jobs=tuple(one for one in view.jobs if one.user == job.user or one.name != job.name))
    return view, found, job.name, _note(job)


def _process(view: ClusterView, word: str) -> tuple[JobView, int] | None:
    try:
        return find_part(view, word)
    except UsageError:  # the log may still know it
        return None


def _note(job: JobView) -> str:
    """Return the remark that `omview why` prints for a part or a queued, suspended, frozen or locked job."""
    if job.queue is not None:
        return "; ".join(filter(None, (job.queue.words * job.queue.is_list, job.note))) or "it is about to start"
    if job.suspended:
        return f"it is suspended {job.suspended}" + (f"; {job.note}" if job.note_about == "waiting" else "")
    if job.stalled:
        return f"it is stalled: {job.note}"
    if job.doubt is not None:
        return job.doubt.text
    if job.part_of or job.frozen:
        return job.note
    locked = job.locked and job.state is not JobState.ENDED
    return f"it is locked, and stays where it is until `omview unlock {job.name}`" if locked else ""


def _ago(age_s: float) -> str:
    at = time.time() - age_s
    return f"{fmt.age(age_s)} ago" + (f" ({fmt.day(at)} {fmt.clock(at, False)})" if age_s >= 3600 else "")


def _requested_move_line(view: ClusterView, move: MoveView) -> str:
    """Format a move that was requested, for example by a user or a drain, as one line for `omview why`."""
    way = f"from {node_name(view, move.source)} to {node_name(view, move.dest)}"
    result = f"{RESULTS[move.step]}, {move.error or f'frozen {freeze(move.freeze_s)}'}"
    if move.by == BY_PROCESSOR and move.step is Step.DONE:
        result += f". It is not sent to a processor like that of {node_name(view, move.source)} again."
    return clean(f"{_ago(move.started_age_s)}: a move {way} was asked for {asked_by(move)}: {result}", 400)


def _row(view: ClusterView, one: DecisionView) -> list[Cell | str]:
    to = "" if one.dest is None else node_name(view, one.dest)
    failed = _has_failed(one)
    reason = f"{one.rule.value}: {one.why}" + (f"; {one.outcome}" if failed else "")
    return [
        Cell(fmt.age(one.age_s), "faint"),
        node_name(view, one.node),
        _load(view, one),
        one.name or "·",
        Cell(to, "bad" if failed else "good"),
        reason,
    ]


def _load(view: ClusterView, one: DecisionView) -> str:
    """Format the load per core that the deciding node had at the time of a balancer decision."""
    return f"{per_core(view, one.node, one.load):.2f}"


def _move(view: ClusterView, one: DecisionView) -> MoveView | None:
    """Return the move that followed a decision."""
    return move_decided(one, -one.age_s, [(move, -move.started_age_s) for move in view.moves])


def _explain(view: ClusterView, one: DecisionView) -> None:
    node = node_name(view, one.node)
    verb = "was to go" if _has_failed(one) else "went"
    went = "stayed" if one.dest is None else f"{verb} to {node_name(view, one.dest)}"
    said = f"{_ago(one.age_s)} on {node}, load {_load(view, one)}: {one.name} {went}: {one.why}"
    click.echo(clean(said, 400))
    if one.gain_s is not None:
        click.echo(f"expected gain {gain(one.gain_s)}, after the cost of the move")
    if _has_failed(one):
        click.echo(clean(f"but: {one.outcome}", 400))
    move = _move(view, one)
    if move is not None and move.step is Step.DONE:
        click.echo("; ".join(_took(*figures) for figures in measured(move)))
    print_table(
        [Column("NODE"), Column("LOAD", "right"), Column("AGE", "right"), Column("VERDICT", cut=True)],
        [_considered(view, seen) for seen in one.considered],
    )
    if one.weighed:
        click.echo()
        print_table(
            [
                Column("JOB THERE"),
                Column("LOAD", "right"),
                Column("MEM", "right"),
                Column("GAIN", "right"),
                Column("VERDICT", cut=True),
            ],
            [_weighed(one, job) for job in one.weighed],
        )


def _took(name: str, forecast_s: float | None, measured_s: float | None) -> str:
    said = "" if forecast_s is None else f", forecast {about(forecast_s)}"
    return f"{name} {freeze(measured_s)}{said}"


def _weighed(one: DecisionView, job: Weighed) -> list[Cell | str]:
    gains = "·" if job.gain_s is None else gain(job.gain_s)
    chosen = job.job == one.job and one.dest is not None
    return [job.name, load(job.load), mem(job.rss_bytes), gains, Cell(job.why, "good" if chosen else "faint")]


def _considered(view: ClusterView, seen: Considered) -> list[Cell | str]:
    words = seen.thought.value + (f": {seen.why}" if seen.why else "")
    return [
        node_name(view, seen.node),
        f"{per_core(view, seen.node, seen.load):.2f}",
        Cell(fmt.age(seen.age_s), "faint"),
        Cell(words, STYLES.get(seen.thought, "faint")),
    ]
