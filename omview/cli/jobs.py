"""Commands on jobs: `omview lock`, `unlock`, `kill`, `job`."""

from __future__ import annotations

import itertools

import click

from omcore.client import Client
from omcore.client.waiting import has_ended
from omcore.common.text import clean
from omcore.errors import EngineUnreachable, OmError, Refused
from omcore.language.job_settings import CHECKPOINT
from omcore.language.signals import parse_signal, signal_name
from omcore.types import ClusterView, JobView
from omview.cli.connect import patiently, view_of, view_with, with_client
from omview.cli.errors import complain
from omview.cli.find import SHORT_ID, find_job, find_tasks, find_workflow
from omview.cli.listing import job_fields
from omview.cli.output import as_json, print_json
from omview.cli.sizes import seconds
from omview.cli.wait import unfinished
from omview.model.cluster import node_name
from omview.model.job_rows import row_label
from omview.model.workflows import Folded, workflow_of


def signal_number(ctx: click.Context, param: click.Parameter, value: str) -> int:
    """Return the number of a signal written as TERM, SIGTERM, term, RTMIN+3 or 15."""
    number = parse_signal(value)
    if number is None:
        raise click.BadParameter(f"there is no signal {ascii(value)}; kill -l lists them", ctx, param)
    return number


class _Kill(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Accept -9 and -TERM, as kill(1) does."""
        for at, word in enumerate(itertools.takewhile(lambda word: word not in ("--", "-s", "--signal"), args)):
            name = word[1:].upper().removeprefix("SIG")
            if word[:1] == "-" and (name.isdecimal() or word.isupper() or parse_signal(word[1:])):
                return super().parse_args(ctx, [*args[:at], "--signal", word[1:], *args[at + 1 :]])
        return super().parse_args(ctx, args)


job_words = click.argument("job", nargs=-1, required=True)


@click.command()
@job_words
def lock(job: tuple[str, ...]) -> None:
    """Keep JOB on its current node until it is unlocked.

    JOB is a name, an id, or a prefix of an id.
    """
    _lock(job, True)


@click.command()
@job_words
def unlock(job: tuple[str, ...]) -> None:
    """Allow JOB to move again."""
    _lock(job, False)


@click.command(cls=_Kill)
@click.option(
    "--signal",
    "-s",
    "number",
    callback=signal_number,
    default="TERM",
    metavar="SIGNAL",
    show_default=True,
    help="Signal name or number; -9 and -TERM work too.",
)
@click.option("--all", "everything", is_flag=True, help="All your jobs and lists that have not ended.")
@click.argument("job", nargs=-1)
def kill(number: int, everything: bool, job: tuple[str, ...]) -> int:
    """Send a signal to all processes of JOB, wherever they run. It is delivered exactly once.

    If the job's node is not responding, the signal is delivered when it is back, and the exit status is 1. KILL does
    not wait for a lost node or a move in doubt: it abandons the job. TERM, KILL, INT, HUP and QUIT also cancel a queued
    job, the queued tasks of a list, or one task: sweep.17. A workflow stands for its unfinished steps.

    If a JOB has ended or refuses the signal, the others still get it, and the exit status is 1.
    """
    if everything and job:
        raise click.UsageError("--all cannot be used with JOB.")
    if not (everything or job):
        raise click.UsageError("Missing argument 'JOB...'.")

    async def session(client: Client) -> int:
        words = job or tuple(await unfinished(client, "kill"))
        if not words:
            click.echo("You have no jobs.")
        view, code = await view_of(client, *words, by_name=False), 0
        flows = {word: flow for word in job if (flow := find_workflow(view, word))}
        meant = find_tasks(view, [word for word in words if word not in flows])  # first, so that a typo changes nothing
        for flow in flows.values():
            meant += [(member, None) for member in await _unfinished_members(client, view, flow)]
        for found, task in meant:
            try:
                code |= await _signal(client, view, found, task, number)
            except EngineUnreachable:
                raise
            except OmError as error:
                complain(error.text, error.hint)
                code = 1
        for flow in flows.values():
            _say_if_it_submits(view, flow)
        return code

    return with_client(session)


async def _unfinished_members(client: Client, view: ClusterView, flow: Folded) -> list[JobView]:
    """Return the job that submits, and then the steps: the waiting ones first, or they would take the freed cores."""
    if has_ended(flow.row):
        raise Refused(f"{flow.row.name} has already ended.", f"See: omview jobs {flow.row.name}")
    jobs = (await client.with_waiting(view)).jobs
    steps = [job for job in jobs if (workflow := workflow_of(job)) and workflow.id == flow.row.id]
    steps.sort(key=lambda job: job.queue.running if job.queue else 0)
    return [job for job in (*filter(None, [flow.submitter]), *steps) if not has_ended(job)]


def _say_if_it_submits(view: ClusterView, flow: Folded) -> None:
    workflow = workflow_of(flow.steps[0])
    if workflow and workflow.runs and not workflow.job:
        text = f"{workflow.name} itself is no job, and may submit more. End it on {node_name(view, flow.row.home)}."
        click.echo(f"omview: {clean(text, 600)}", err=True)


async def _signal(client: Client, view: ClusterView, job: JobView, task: int | None, number: int) -> int:
    """Signal one job or task, and return 1 if the signal has not arrived yet."""
    if task is not None:
        await client.cancel_task(job.id, task, number)
        click.echo(f"cancelled {job.name}.{task}")
    elif waits := await client.send_signal(job.id, number):
        click.echo(f"omview: {clean(waits, 1000)}", err=True)
        return 1
    else:
        click.echo(f"sent {signal_name(number)} to {clean(row_label(job), 200)}")
    return 0


@click.command("job", context_settings={"ignore_unknown_options": True})
@click.argument("job")
@click.argument("words", nargs=-1, metavar="[WISH VALUE]...")
@click.option(
    "--checkpoint",
    callback=seconds,
    metavar="EVERY",
    help="Take a checkpoint now, and then at this interval (10m), as `omview run --checkpoint` does.",
)
@as_json
def settings(job: str, words: tuple[str, ...], checkpoint: float, as_json: bool) -> None:
    """Show or change the settings of JOB. They apply to all its processes, wherever they run.

    \b
    only LIST|any         run only on these nodes: gpu[1-4],birch
    not LIST|none         never run on these nodes
    priority -9..9        higher starts first, moves first to a better node,
                          and moves last when memory is short
    max-moves N|any       allow at most N automatic moves per hour
    hint cpu|io|none      cpu: always CPU-bound; io: keep it near its files
    together on|off       balance the whole job, not single processes
    port PORT[:JOB_PORT]  forward this port of its home to it (--net home)
    no-port PORT          close that port; open connections stay
    -j N|any              of a list: run N tasks at a time; 0 holds the rest
    max-fails N|any       of a list: cancel the rest when N tasks have failed

    Changing a setting does not move the job. `omview lock` prevents all moves.
    """
    words = (CHECKPOINT, str(checkpoint), *words) if checkpoint else words
    if as_json:
        if words:
            raise click.UsageError(f"--json only shows settings. Change them first, then: omview job {job} --json")
        view = patiently(lambda client: view_of(client, job))
        print_json(job_fields(view, find_job(view, job)))
        return

    async def session(client: Client) -> str:
        found = find_job(await view_of(client, job, by_name=not words), job)
        if words:
            said = await client.set_job(found.id, words)
            is_first = checkpoint and not found.suspended and not (found.checkpoints and found.checkpoints.age_s)
            return f"{said}. {await _first_checkpoint(client, found)}" if is_first else said
        ports = (*(f"port {port.word}" for port in found.ports), *(f"home-port {port}" for port in found.home_ports))
        of_list = found.queue.settings if found.queue else ()
        said = ", ".join((*found.wishes.words, *ports, *of_list)) or "nothing is set, so it may run on any node"
        return f"{found.name or found.id[:SHORT_ID]}: {said}" + (", locked" if found.locked else "")

    click.echo(clean((with_client if words else patiently)(session), 1000))


async def _first_checkpoint(client: Client, job: JobView) -> str:
    try:
        return await client.checkpoint(job.id)
    except OmError as error:
        text = f"{job.name} is not protected yet; omview keeps trying. {error.text}"
        raise type(error)(text, error.hint, code=error.code) from error


def _lock(words: tuple[str, ...], locked: bool) -> None:
    async def session(client: Client) -> None:
        view = await view_with(client, *words)
        for found in [find_job(view, word) for word in words]:  # all first, so that a typo changes nothing
            await client.lock(found.id, locked)
            click.echo(f"{'locked' if locked else 'unlocked'} {found.name or found.id[:SHORT_ID]}")

    with_client(session)
