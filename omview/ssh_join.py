"""Bring another machine into this cluster over ssh.  `omview add` and the app's `A` and `N` both do it here.

This side logs in, installs omview there, and starts `omview seat` there (`cli/add_remote.py`).  The other side prints
its node's public key.  This side admits that key, and sends back a `Seat`: the signed list of members and the
addresses of this node.  Nothing that crosses is secret.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shlex
from collections.abc import Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, cast

import msgspec

from omcore.client import SocketClient, connect
from omcore.common.ssh import LOGIN_S, Session, remote_command
from omcore.common.text import clean
from omcore.errors import EngineUnreachable, OmError, UsageError
from omcore.host.processor.allowed_processors import difference
from omcore.host.processor.kind import kind_of
from omcore.types import ClusterView, NodeState
lazy from omcore.setup.remote.bring_criu import Supply, equip
lazy from omcore.setup.remote.install import bring, command
lazy from omcore.setup.remote.trial import result_of_trial

if TYPE_CHECKING:
    from omcore.setup.remote.bring_criu import Supply

# What the other side prints, each at the beginning of a line.
GREETING = "omview-seat 1 "  # then its public key
NOTE = "omview-note "
IDS = "omview-ids "  # then uid and gid of the user whose programs it can run; an engine for all users prints none
NO_CRIU = "no-criu"

GREETED = re.compile(GREETING.encode() + rb"([0-9a-f]{64})\n?")
OTHER_IDS = re.compile(IDS + r"(\d{1,10}) (\d{1,10})\n?")
MAX_LINES = 200  # printed by a login before omview's own
ANSWER_S = 60.0
AGREE_S = 30.0
WAYS_S = 15.0
Say = Callable[[str], None]


class Seat(msgspec.Struct, frozen=True):
    """The data sent to a joining machine: the signed member list, the inviting node and its addresses."""

    bundle: bytes
    inviter: str
    addresses: tuple[str, ...]


async def bring_in(
    client: SocketClient,
    host: str,
    *,
    again: bool,
    look: bool,
    program: str | None,
    say: Say,
    alone: bool = False,
    supply: Supply | None = None,
) -> str:
    """Add the ssh host `host` to the cluster, and return a message for the user.

    `program` names an omview that is already installed there.  With `alone`, nobody can type a passphrase.
    `supply` shares one download of CRIU among several machines.

    Raises OmError that says what went wrong on that machine.  It is safe to try again.
    """
    words = ("seat", *(["--again"] if again else []))
    start = remote_command(program, *words) if program else command(any_kernel=look or await _is_member(client, host))
    session = await Session.open(host, start, alone=alone)
    failure = ""
    try:
        if not program:
            await bring(session, (*words, "--equip"), say)
            await equip(session, supply or Supply(), say)
            failure = await result_of_trial(session, say)
        key = await _read_key(session, say)
        members = {node.id for node in (await client.snapshot()).nodes}
        given = Seat(*await client.admit_key(key, look))
        data = msgspec.msgpack.encode(given)
        try:
            text = await _send_seat(session, len(data).to_bytes(4, "big") + data)
        except UsageError:  # it declined, and must not show up as a lost node
            if key not in members:
                await client.forget_node(key)
            raise
        await _wait_connected(client, session, program, say)
        text += await keep_name(client, key, host.rpartition("@")[2])
        return f"{text} {failure}" if failure and not look else text
    finally:
        await session.close()


async def _is_member(client: SocketClient, host: str) -> bool:
    """Test if a node has this ssh name, so that adding it is an update."""
    name = host.rpartition("@")[2]
    return any(name in (node.name, *node.info.settings.aliases) for node in (await client.snapshot()).nodes)


async def keep_name(client: SocketClient, key: str, name: str) -> str:
    """Let the name by which ssh knows a machine stand for its node.  Return a sentence if its own name differs."""
    nodes = (await client.snapshot()).nodes
    node = next((node for node in nodes if node.id == key), None)
    if node is None or node.name == name:
        return ""

    def has_it(view: ClusterView) -> bool:
        return any(one.id == key and name in one.info.settings.aliases for one in view.nodes)

    if not any(name in (other.name, *other.info.settings.aliases) for other in nodes if other is not node):
        with contextlib.suppress(OmError):  # the name means something else
            await client.set_node(str(node.number), ("alias", name))
            if await hears(has_it, client):
                return f" Its own name is {node.name}; commands take both."
    return f" In commands, call it {node.name}."


async def line_of(session: Session, most_s: float) -> str:
    """Read a line from the remote command; "" at EOF.  Raises TimeoutError, or ValueError for an overlong line."""
    assert session.process.stdout is not None
    async with asyncio.timeout(most_s):
        return (await session.process.stdout.readline()).decode("utf-8", "replace")


async def _read_key(session: Session, say: Say) -> str:
    """Return the machine's public key, skipping what its login prints."""
    refusal = ""
    try:
        async with asyncio.timeout(LOGIN_S):
            for _ in range(MAX_LINES):
                line = await line_of(session, LOGIN_S)
                if not line:
                    raise UsageError(f"{session.host}: {refusal}") if refusal else await session.failure()
                refusal = clean(line[3:].strip(), 300) if line.startswith("no ") else ""
                if line.startswith(NOTE):
                    say(clean(line.removeprefix(NOTE).strip(), 300))
                if ids := OTHER_IDS.fullmatch(line):
                    _compare(int(ids[1]), int(ids[2]), say)
                if found := GREETED.fullmatch(line.encode()):
                    return found[1].decode()
    except TimeoutError:
        raise OmError(f"{session.host} did not answer within {LOGIN_S:.0f} s.") from None
    except ValueError:  # a line without end
        pass
    raise OmError(f"What answered on {session.host} is not omview, or another version of it.")


def _compare(uid: int, gid: int, say: Say) -> None:
    """Warn if this user's IDs differ on the new machine: an ordinary user's pod maps only their own."""
    mine = os.geteuid(), os.getegid()
    if (uid, gid) != mine:
        say(
            f"your programs cannot move there: you are user {uid}, group {gid} there, and {mine[0]}, {mine[1]} here. "
            "Give the user the same numbers, or run an engine for all users there: omview service install"
        )


async def _send_seat(session: Session, data: bytes) -> str:
    assert session.process.stdin is not None
    try:
        async with asyncio.timeout(ANSWER_S):
            session.process.stdin.write(data)
            await session.process.stdin.drain()
            line = await line_of(session, ANSWER_S)
    except TimeoutError, ValueError, OSError:
        line = ""
    verdict, _, text = line.strip().partition(" ")
    if verdict == "ok":
        return f"{session.host}: {clean(text, 200)}"
    if verdict == "no":
        raise UsageError(f"{session.host}: {clean(text, 300)}")
    failure = await session.failure()
    raise OmError(f"{failure.text} Its pass is signed; fix this, then repeat the command.", failure.hint)


def fixing(host: str, program: str | None) -> str:
    """Return the command that installs CRIU on a machine, to be typed here."""
    return f"ssh {host} {shlex.quote(program)} doctor --fix" if program else f"omview --host {host} doctor --fix"


async def _wait_connected(client: SocketClient, session: Session, program: str | None, say: Say) -> None:
    """Wait until the new node and this one can reach each other."""
    number = 0
    try:
        for _ in range(MAX_LINES):
            verdict, _, text = (await line_of(session, AGREE_S + ANSWER_S)).strip().partition(" ")
            if verdict == NO_CRIU:
                say(f"it has no CRIU, so no job can come to it or leave it. To get it: {fixing(session.host, program)}")
            elif verdict == "met" and text.isdecimal():
                number = int(text[:9])
                break
            else:
                break
    except TimeoutError, ValueError:
        pass

    def is_up(view: ClusterView) -> bool:
        return any(node.number == number and node.state is NodeState.UP and node.info.proto for node in view.nodes)

    met = await hears(is_up, client) if number else None
    closed = await _read_closed_ports(session)
    if met:
        for note in (*closed, *other_processor(met, number)):
            say(note)
        return
    raise OmError(
        f"{session.host} is a member now, but it and this node cannot reach each other.",
        " ".join(closed or await closed_ways())
        or "Check for a firewall with `omview net` on both nodes. They connect automatically once they can.",
    )


def other_processor(view: ClusterView, number: int) -> list[str]:
    """Return a sentence on how the processor of node `number` differs from the local one; [] if equal or unknown."""
    ours = next((kind_of(node.info.processor) for node in view.nodes if node.me), None)
    its = next((kind_of(node.info.processor) for node in view.nodes if node.number == number), None)
    return [difference(ours, its, "its processor")] if ours and its and ours != its else []


async def _read_closed_ports(session: Session) -> list[str]:
    """Read the new machine's final messages over ssh, which name its ports that the cluster cannot reach."""
    notes: list[str] = []
    with contextlib.suppress(TimeoutError, ValueError):
        while len(notes) < MAX_LINES and (line := await line_of(session, WAYS_S)):
            notes += [clean(line.removeprefix(NOTE).strip(), 300)] if line.startswith(NOTE) else []
    return notes


async def hears(condition: Callable[[ClusterView], bool], client: SocketClient | None = None) -> ClusterView | None:
    """Return the first cluster view that satisfies `condition`; None after `AGREE_S`. The engine may restart."""
    try:
        async with asyncio.timeout(AGREE_S):
            while True:
                try:
                    if client is not None:
                        return await _follow(client, condition)
                    async with await connect() as own:
                        if (view := await _follow(own, condition)) is not None:
                            return view
                except EngineUnreachable:
                    if client is not None:
                        raise
                await asyncio.sleep(0.1)
    except TimeoutError:
        return None


async def _follow(client: SocketClient, condition: Callable[[ClusterView], bool]) -> ClusterView | None:
    async with aclosing(cast(Any, client.snapshots())) as views:
        async for view in views:
            if condition(view):
                return cast(ClusterView, view)
    return None


async def closed_ways() -> list[str]:
    """Return a sentence for each node that cannot reach this one, with what opens the port; [] if all can."""
    try:
        async with await connect() as client:
            return [f"{check.text}. {check.hint}" for check in await client.ways() if check.fatal]
    except OmError:  # for example, the engine is restarting with new keys; `omview doctor` reports it later
        return []
