"""Commands on jobs: `omview lock`, `unlock`, `kill`, `job`."""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable

import click

from omcore.client import Client
from omcore.text import clean
from omcore.types import JobView
from omview.cli.connect import view_with, with_client
from omview.cli.find import SHORT_ID, find_job


def signal_number(ctx: click.Context, param: click.Parameter, value: str) -> int:
    """Return the number of a signal written as TERM, SIGTERM, term or 15."""
    word = value.upper()
    if word.isdecimal() and len(word) < 20 and 0 < int(word) < signal.NSIG:
        return int(word)
    known = {found.name: found.value for found in signal.Signals}
    number = known.get(word if word.startswith("SIG") else f"SIG{word}")
    if number is None:
        raise click.BadParameter(f"there is no signal {ascii(value)}; kill -l lists them", ctx, param)
    return number


job_words = click.argument("job", nargs=-1, required=True)


@click.command()
@job_words
def lock(job: tuple[str, ...]) -> None:
    """Forbid that JOB moves: it stays where it is now until it is unlocked.

    JOB is a name, an id, or the beginning of an id.
    """
    _each(job, lambda client, found: client.lock(found.id, True), "locked")


@click.command()
@job_words
def unlock(job: tuple[str, ...]) -> None:
    """Allow that JOB moves again."""
    _each(job, lambda client, found: client.lock(found.id, False), "unlocked")


@click.command()
@click.option(
    "--signal",
    "-s",
    "number",
    callback=signal_number,
    default="TERM",
    metavar="SIGNAL",
    show_default=True,
    help="Which signal: a name or a number.",
)
@job_words
def kill(number: int, job: tuple[str, ...]) -> int:
    """Send a signal to JOB, to all of its processes, wherever it runs; it arrives exactly once.

    Where the job's node is not heard of the signal waits and arrives when it is; the exit code is 1 then.
    KILL does not wait for a lost node, or for a decision about a move: it gives the job up.
    TERM, KILL, INT, HUP and QUIT also cancel a job that waits, and the waiting tasks of a list.
    """
    try:
        said = signal.Signals(number).name
    except ValueError:
        said = f"signal {number}"
    return _each(job, lambda client, found: client.send_signal(found.id, number), f"sent {said} to")


@click.command("job", context_settings={"ignore_unknown_options": True})
@click.argument("job")
@click.argument("words", nargs=-1, metavar="[WISH VALUE]...")
def settings(job: str, words: tuple[str, ...]) -> None:
    """Show the settings of JOB, or change them.  They hold for all its processes, wherever it runs.

    \b
    only LIST|any       it runs on these nodes and no others: gpu[1-4],birch
    not LIST|none       not on these
    priority -9..9      higher starts first, moves first to a better node, and last where memory is short
    max-moves N|any     so often an hour it may be moved by itself; by hand it may more
    hint cpu|io|none    it will always compute; or it should stay near its files
    together on|off     balancing moves it whole, not process by process
    port PORT[:JOB_PORT]  this port of its home leads to a job with --net home
    no-port PORT          close that port; open connections stay

    A job stays where it runs now, whatever is set. `omview lock` forbids all moves.
    """

    async def session(client: Client) -> str:
        found = find_job(await view_with(client, job), job)
        if words:
            return await client.set_job(found.id, words)
        ports = (*(f"port {port.word}" for port in found.ports), *(f"home-port {port}" for port in found.home_ports))
        said = ", ".join((*found.wishes.words, *ports)) or "nothing is set, it goes where there is room"
        return f"{found.name or found.id[:SHORT_ID]}: {said}" + (", locked" if found.locked else "")

    click.echo(clean(with_client(session), 1000))


def _each(words: tuple[str, ...], act: Callable[[Client, JobView], Awaitable[str | None]], done: str) -> int:
    """Act on each job after finding all of them, so that a mistyped name changes nothing.

    If `act` returns a reason why something is not done yet, the exit code is 1.
    """

    async def session(client: Client) -> int:
        view, code = await view_with(client, *words), 0
        for found in [find_job(view, word) for word in words]:
            if waits := await act(client, found):
                click.echo(f"omview: {clean(waits, 1000)}", err=True)
                code = 1
            else:
                click.echo(f"{done} {found.name or found.id[:SHORT_ID]}")
        return code

    return with_client(session)
