"""Connecting to the engine, as nearly every command does first."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TypeVar

from omcore import client as engine
from omcore.client import Client
from omcore.errors import EngineUnreachable
from omcore.types import ClusterView
from omview.cli.find import is_known, names_live_job

T = TypeVar("T")


def with_client(act: Callable[[Client], Awaitable[T]]) -> T:
    """Connect to the engine, call `act`, disconnect.  Raises EngineUnreachable if no engine answers."""

    async def session() -> T:
        client: Client = await engine.connect()
        try:
            return await act(client)
        finally:
            await client.close()

    return asyncio.run(session())


async def first_view(client: Client) -> ClusterView:
    """Return the cluster as it is now."""
    return await first(client.snapshots())


async def whole_view(client: Client) -> ClusterView:
    """Return the cluster as it is now, with all ended jobs that this node keeps."""
    return await client.with_results(await first_view(client))


async def view_with(client: Client, *words: str) -> ClusterView:
    """Return a cluster view for finding the jobs that `words` name.  Wait for slow nodes only if a job is missing."""
    view = await first_view(client)
    if all(names_live_job(view, word) for word in words):
        return view
    view = await client.snapshot()
    unknown = [word for word in words if not is_known(view, word)]
    return await client.with_results(view, *unknown) if unknown else view


async def first(stream: AsyncIterator[T]) -> T:
    """Return the first item of a stream, and close it."""
    try:
        return await anext(stream)
    except StopAsyncIteration:
        raise EngineUnreachable("The engine hung up.", "Try again, or run: omview doctor") from None
    finally:
        await close_stream(stream)


async def close_stream(stream: AsyncIterator[T]) -> None:
    """Close a stream, so that the engine stops sending."""
    close = getattr(stream, "aclose", None)
    if close is not None:
        await close()
