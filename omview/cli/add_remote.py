"""`omview seat`, which `omview add` runs on the new machine.

It starts a persistent engine, prints this node's public key, reads the signed member list from standard input, and
waits until this node hears from the node that admitted it.
"""

from __future__ import annotations

import asyncio
import os
import sys

import click
import msgspec

from omcore.engine.launch import connect_or_stay
from omcore.errors import OmError, UsageError
from omcore.setup.local.systemd import Service, misses_boot
from omcore.types import ClusterView, NodeState
from omview.ssh_join import GREETING, IDS, NO_CRIU, NOTE, Seat, closed_ways, hears
lazy from omcore.setup.remote.bring_criu import be_equipped
lazy from omcore.setup.remote.trial import make_trial

MAX_SEAT_BYTES = 256 * 1024


@click.command(hidden=True)
@click.option("--again", is_flag=True)
@click.option("--equip", is_flag=True)
def seat(again: bool, equip: bool) -> None:
    """Print this node's public key and read its admission from standard input. Run remotely by `omview add`."""
    equipped = False
    if equip:  # before the engine starts, which looks for CRIU then
        equipped = be_equipped(sys.stdin.buffer)
        make_trial()
        Service(system=False).follow_update()
    try:
        text, inviter = asyncio.run(_seat(again))
    except OmError as error:
        print("no", " ".join((error.text, error.hint)).strip().replace("\n", " "), flush=True)
        return
    print("ok", text.replace("\n", " "), flush=True)
    view = asyncio.run(hears(lambda view: is_up(view, inviter)))
    if view is None:
        print("alone", flush=True)
    else:
        if not has_criu(view) and not (equipped and asyncio.run(hears(has_criu))):  # a running engine soon finds it
            print(NO_CRIU, flush=True)
        print("met", view.number, flush=True)
    for note in asyncio.run(closed_ways()):
        print(NOTE + note, flush=True)


async def _seat(again: bool) -> tuple[str, str]:
    client, note = await connect_or_stay()
    async with client:
        key = (await client.security()).me
        if note:
            print(NOTE + note, flush=True)
        if os.geteuid() and (await client.snapshot()).engine != "system":
            print(f"{IDS}{os.geteuid()} {os.getegid()}", flush=True)
        if await asyncio.to_thread(misses_boot):
            print(
                f"{NOTE}its engine does not start at boot. There: omview serve --stop; omview service install",
                flush=True,
            )
        print(GREETING + key, flush=True)
        data = await asyncio.to_thread(_read)
        try:
            given = msgspec.msgpack.decode(data, type=Seat)
        except msgspec.DecodeError as error:
            raise UsageError("The input is not an admission from omview add.") from error
        return await client.take_seat(given.bundle, given.inviter, given.addresses, again), given.inviter


def is_up(view: ClusterView, node_id: str) -> bool:
    """Return True if the node with this id is up."""
    return any(node.id == node_id and node.state is NodeState.UP for node in view.nodes)


def has_criu(view: ClusterView) -> bool:
    """Return True if this node has CRIU, so that jobs can arrive and leave."""
    return all(node.info.criu for node in view.nodes if node.me)


def _read() -> bytes:
    head = sys.stdin.buffer.read(4)
    size = int.from_bytes(head, "big")
    if len(head) < 4 or size > MAX_SEAT_BYTES:
        raise UsageError("No admission was received from omview add.")
    return sys.stdin.buffer.read(size)
