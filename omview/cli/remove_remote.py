"""`omview unseat`, which `omview remove` runs on the other machine: it leaves the cluster, and its engine ends."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator

import click

from omcore.client import SocketClient, connect
from omcore.common.paths import find_paths
from omcore.engine.launch import connect_or_start, wait_until_ended
from omcore.errors import EngineUnreachable, OmError, UsageError
from omcore.types import ClusterView, DrainView, JobState
from omview.cli.connect import close_stream

GREETING = "omview-unseat 1 "
GO, GO_ANYWAY = "go", "go anyway"
AGAIN_S = 15.0


@click.command(hidden=True)
def unseat() -> None:
    """Print this node's id, then leave the cluster on confirmation. Run remotely by `omview remove`."""
    try:
        text = asyncio.run(_unseat())
    except OmError as error:
        print("no", " ".join((error.text, error.hint)).strip().replace("\n", " "), flush=True)
        return
    print("ok", text.replace("\n", " "), flush=True)


async def _unseat() -> str:
    async with await connect_or_start() as client:
        print(GREETING + (await client.snapshot()).me, flush=True)
        word = (await asyncio.to_thread(sys.stdin.readline, 64)).strip()
        if word not in (GO, GO_ANYWAY):
            raise UsageError("the removal was not confirmed.")
        await client.leave(word == GO_ANYWAY)
    client = await _reconnect()
    async with client:
        view = await client.snapshot()
        if any(node.info.settings.isolated for node in view.nodes if node.me):
            await last_of(client.drain_node(str(view.number), "rejoin"))
        if view.engine == "system":
            return f"it has left. Still there: the system engine (omview service remove){_jobs(view)}."
        await client.stop_engine()
    await wait_until_ended()
    places = find_paths()
    return (
        f"it has left, and its engine has ended. Still there: omview and its settings, in {places.data} and "
        f"{places.config.parent}, logs and new keys in {places.state}{_jobs(view)}."
    )


def _jobs(view: ClusterView) -> str:
    live = sum(job.state is not JobState.ENDED for job in view.jobs)
    if not live:
        return ""
    return f"; and {live} {'job' if live == 1 else 'jobs'} of its own, which the next engine there finds again"


async def _reconnect() -> SocketClient:
    """Wait for the engine to restart after leaving the cluster, and return a client for it."""
    try:
        async with asyncio.timeout(AGAIN_S):
            while True:
                try:
                    client = await connect()
                    if len((await client.snapshot()).nodes) == 1:
                        return client
                    await client.close()
                except EngineUnreachable:
                    pass
                await asyncio.sleep(0.1)
    except TimeoutError:
        raise OmError("it has left, and its engine does not answer any more.", "There: omview serve --stop") from None


async def last_of(stream: AsyncIterator[DrainView]) -> DrainView | None:
    """Consume a stream of drain reports and return the last one."""
    last: DrainView | None = None
    try:
        async for view in stream:
            last = view
    finally:
        await close_stream(stream)
    return last
