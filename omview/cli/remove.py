"""`omview remove`: lets a machine leave this cluster over ssh, after moving its guests away and its own jobs home."""

from __future__ import annotations

import asyncio
import re

import click

from omcore.client import SocketClient, connect
from omcore.common.ssh import LOGIN_S, Session, check_host, remote_command
from omcore.common.text import clean
from omcore.errors import OmError, UsageError
from omcore.types import ClusterView, JobState, NodeView
from omcore.types.losses import ANY_LOSS
from omview.cli.membership import confirmed
from omview.cli.remove_remote import GO, GO_ANYWAY, GREETING, last_of
from omview.ssh_join import MAX_LINES, line_of

GREETED = re.compile(GREETING + r"([0-9a-f]{64})\n?")
LEAVE_S = 120.0


@click.command()
@click.option("--anyway", is_flag=True, help="Remove it even if guests cannot leave, or its jobs cannot come home.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option(
    "--program", default="omview", show_default=True, metavar="COMMAND", help="The command that runs omview on HOST."
)
@click.argument("host", metavar="[USER@]HOST")
def remove(anyway: bool, yes: bool, program: str, host: str) -> None:
    """Remove HOST from this cluster and stop its engine, over ssh.

    First its guests move away, and its own jobs return to it and keep running. If a job cannot move, HOST is not
    removed. For a machine that ssh cannot reach, use `omview forget NODE`.
    """
    check_host(host)
    click.echo(asyncio.run(_remove(host, anyway, yes, program)))


async def _remove(host: str, anyway: bool, yes: bool, program: str) -> str:
    async with await connect() as client:
        session = await Session.open(host, remote_command(program, "unseat"))
        try:
            me = await _read_greeting(session)
            view = await client.snapshot()
            node = _member(view, me, host)
            question = f"{_consequences(view, node)} Remove {node.name}?"
            if not yes and not await asyncio.to_thread(confirmed, question):
                raise UsageError(f"{node.name} was not removed: not confirmed.", f"omview remove --yes {host}")
            isolated = await _isolate(client, view, node, anyway)
            try:
                return await _request_leave(session, anyway)
            except OmError:
                if isolated:
                    await last_of(client.drain_node(str(node.number), "rejoin"))
                raise
        finally:
            await session.close()


def _member(view: ClusterView, me: str, host: str) -> NodeView:
    node = next((node for node in view.nodes if node.id == me), None)
    if node is None:
        raise UsageError(f"{host} is not a node of this cluster.", "omview nodes lists them")
    if node.me:
        raise UsageError("That is this machine.", "omview leave")
    return node


def counts(view: ClusterView, number: int) -> tuple[int, int]:
    """Return the number of guests on a node, and of its own jobs elsewhere."""
    live = [job for job in view.jobs if job.state is not JobState.ENDED]
    return (
        sum(job.node == number != job.home for job in live),
        sum(job.home == number != job.node for job in live),
    )


def _consequences(view: ClusterView, node: NodeView) -> str:
    guests, away = counts(view, node.number)
    first = (
        f"First, {guests} of others' jobs will leave it, and {away} of its own will come home. "
        if guests or away
        else ""
    )
    return f"{first}{node.name}'s keys will be deleted, and its engine stopped."


async def _isolate(client: SocketClient, view: ClusterView, node: NodeView, anyway: bool) -> bool:
    """Move a node's guests away and its own jobs home.  Return False, without isolating it, if there are none."""
    if not any(counts(view, node.number)):
        return False
    last = await last_of(client.drain_node(str(node.number), "isolate", accept=ANY_LOSS if anyway else ()))
    staying = last.staying if last is not None else ()
    if not staying or anyway:
        return True
    await last_of(client.drain_node(str(node.number), "rejoin"))
    names = ", ".join(clean(row.name, 64) for row in staying[:5])
    text = f"{node.name} was not removed: {names} cannot be moved: {clean(staying[0].why, 200)}"
    raise UsageError(text, "End the job first, or use --anyway and lose it.")


async def _read_greeting(session: Session) -> str:
    """Read the remote greeting and return the node's id, skipping any login messages."""
    refusal = ""
    try:
        for _ in range(MAX_LINES):
            line = await line_of(session, LOGIN_S)
            if not line:
                raise UsageError(f"{session.host}: {refusal}") if refusal else await session.failure()
            refusal = clean(line[3:].strip(), 300) if line.startswith("no ") else ""
            if found := GREETED.fullmatch(line):
                return found[1]
    except TimeoutError:
        raise OmError(f"{session.host} did not answer within {LOGIN_S:.0f} s.") from None
    except ValueError:  # the line is too long
        pass
    raise OmError(f"What answered on {session.host} is not omview, or another version of it.")


async def _request_leave(session: Session, anyway: bool) -> str:
    assert session.process.stdin is not None
    try:
        session.process.stdin.write(f"{GO_ANYWAY if anyway else GO}\n".encode())
        line = await line_of(session, LEAVE_S)
    except TimeoutError, ValueError, OSError:
        line = ""
    verdict, _, text = line.strip().partition(" ")
    if verdict == "ok":
        return f"{session.host}: {clean(text, 600)}"
    if verdict == "no":
        raise UsageError(f"{session.host}: {clean(text, 300)}")
    failure = await session.failure()
    raise OmError(failure.text, "Check with omview nodes whether it has left. If not, try again, or use omview forget.")
