"""`omview invite`, `join`, `leave`, `forget`: who belongs to the cluster."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import click

from omcore.engine.launch import connect_or_start
from omcore.errors import UsageError
from omview.cli.connect import with_client
from omview.cli.find import find_node
from omview.cli.input_files import read_at_most
from omview.ssh_join import closed_ways

SHOWN = "Within 15 minutes one machine can `omview join` with this token and then {may}; undo: omview invite --revoke"

MOST_TOKEN_BYTES = 64 << 10


@click.command()
@click.option(
    "--look", is_flag=True, help="Invite it read-only: it sees metrics, but takes no jobs and changes nothing."
)
@click.option("--revoke", is_flag=True, help="Revoke all open invitations of this machine.")
def invite(look: bool, revoke: bool) -> None:
    """Create a token that lets one machine join this cluster."""
    if revoke:
        click.echo(asyncio.run(_revoke()))
        return
    token, may = asyncio.run(_invite(look))
    click.echo(token)
    if sys.stdout.isatty() or not os.path.sameopenfile(1, 2):  # a script that reads both as one expects the bare token
        click.echo(SHOWN.format(may=may), err=True)


async def _invite(look: bool) -> tuple[str, str]:
    """Create an invitation; return its token, and a phrase that describes the rights of the machine that joins."""
    async with await connect_or_start() as client:
        token = await client.invite(look)
        if look:
            return token, "see the metrics of all nodes and jobs"
        if (await client.security()).kind == "system":
            return token, "take users' jobs, and act as the users of nodes whose `homes` include it"
        return token, "run programs as you on the nodes"


async def _revoke() -> str:
    async with await connect_or_start() as client:
        return await client.revoke_invitations()


@click.command()
@click.option(
    "--token-file", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="Read the token from a file."
)
@click.argument("token", required=False, default="")
def join(token_file: Path | None, token: str) -> None:
    """Join a cluster with a token from `omview invite`. Paste it at the prompt, or use `-` for standard input."""
    if token and token != "-":
        raise UsageError(
            "A token on the command line could be read by every user of this machine.",
            "Type `omview join` and paste it at the prompt, or use `-` or --token-file.",
        )
    if token_file is not None:
        with open(token_file, "rb") as file:
            if (data := read_at_most(file, MOST_TOKEN_BYTES)) is None:
                raise UsageError(f"{token_file} is too large for a token.", "Save only what `omview invite` prints.")
        text = data.decode("utf-8-sig", "replace")
    elif token == "-" or not sys.stdin.isatty():
        text = sys.stdin.read(2048)
    else:
        text = click.prompt("Token", hide_input=True)
    click.echo(asyncio.run(_join(text.strip())))
    for note in asyncio.run(closed_ways()):
        click.echo(note, err=True)


async def _join(token: str) -> str:
    async with await connect_or_start() as client:
        return await client.join(token)


@click.command()
@click.argument("node")
@click.option("--with-invited", is_flag=True, help="Also remove the nodes it invited, and those they invited.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def forget(node: str, with_invited: bool, yes: bool) -> None:
    """Remove NODE from the cluster permanently."""
    found = find_node(with_client(lambda client: client.snapshot()), node)
    name = found.name
    if not yes and not confirmed(f"{name} can never come back with its present key. Remove it?"):
        raise UsageError(f"{name} was not removed: not confirmed.", f"to skip the question: omview forget --yes {name}")
    click.echo(with_client(lambda client: client.forget_node(found.id, with_invited)))


def confirmed(question: str) -> bool:
    """Ask the user for confirmation. End of input counts as no."""
    try:
        return click.confirm(question, err=True)
    except click.Abort:
        if sys.stdin.isatty():
            raise  # ^C; elsewhere it is the end of the input
        click.echo(err=True)
        return False


@click.command()
@click.option("--anyway", is_flag=True, help="Leave even with guests here, jobs away, or no keyholder online.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def leave(anyway: bool, yes: bool) -> None:
    """Leave the cluster. The other nodes remove this machine, and it continues alone with new keys."""
    if not yes and not confirmed("This machine's keys will be deleted. Leave the cluster?"):
        raise UsageError("This machine did not leave: not confirmed.", "to skip the question: omview leave --yes")
    click.echo(with_client(lambda client: client.leave(anyway)))
