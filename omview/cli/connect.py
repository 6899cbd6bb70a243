"""Connecting to the engine, as nearly every command does first."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable

from omcore import client as engine
from omcore.client import Client
from omcore.client.waiting import has_ended
from omcore.errors import EngineUnreachable
from omcore.types import ClusterView, replace
from omview.cli.find import is_known, names_live_job


def with_client[T](act: Callable[[Client], Awaitable[T]]) -> T:
    """Connect to the engine, call `act`, disconnect.  Raises EngineUnreachable if no engine answers."""

    async def session() -> T:
        client: Client = await engine.connect()
        try:
            return await act(client)
        finally:
            await client.close()

    return _run(session)


def patiently[T](ask: Callable[[Client], Awaitable[T]]) -> T:
    """As `with_client`, for a question that changes and prints nothing.  It is repeated if the engine restarts."""

    async def session() -> T:
        async with await engine.connect() as client:
            with contextlib.suppress(EngineUnreachable):
                return await ask(client)
        async with await engine.connect() as client:
            return await ask(client)

    return _run(session)


def _run[T](session: Callable[[], Awaitable[T]]) -> T:
    """Keep the result out of the task: at its end, `asyncio.run` may take the repr() of that, and of all jobs in it."""
    results: list[T] = []

    async def keep() -> None:
        results.append(await session())

    asyncio.run(keep())
    return results[0]


async def first_view(client: Client) -> ClusterView:
    """Return the cluster as it is now."""
    return await first(client.snapshots())


async def listed_view(client: Client) -> ClusterView:
    """Return the cluster as it is now, with all waiting jobs of this node."""
    return await client.with_waiting(await first_view(client))


async def whole_view(client: Client) -> ClusterView:
    """Return the cluster as it is now, with all ended jobs that this node keeps."""
    return await client.with_results(await first_view(client))


async def view_with(client: Client, *words: str) -> ClusterView:
    """Return a cluster view for finding the jobs that `words` name.  Wait for slow nodes only if a job is missing."""
    view = await first_view(client)
    if all(names_live_job(view, word) for word in words):
        return view
    view = await client.snapshot()
    unknown = [word for word in words if not is_known(view, word) or view.unlisted]
    if not unknown:
        return view
    ended_tasks = (job for job in (await client.about(*unknown)).jobs if not is_known(view, job.id))
    return await client.with_results(replace(view, jobs=(*view.jobs, *ended_tasks)), *unknown)


async def view_of(client: Client, *words: str, by_name: bool = True) -> ClusterView:
    """As `view_with`, but the view may have no other jobs, and no moves or events.

    With `by_name`, a name means the unended job of this node even if another node has one of that name.
    """
    view = await client.about(*words)
    names = {job.name for job in view.jobs if by_name and not has_ended(job)}
    if set(words) <= names | {job.id for job in view.jobs}:
        return view
    return await view_with(client, *words)


async def first[T](stream: AsyncIterator[T]) -> T:
    """Return the first item of a stream, and close it."""
    try:
        return await anext(stream)
    except StopAsyncIteration:
        raise EngineUnreachable("The engine hung up.", "Try again, or run: omview doctor") from None
    finally:
        await close_stream(stream)


async def close_stream[T](stream: AsyncIterator[T]) -> None:
    """Close a stream, so that the engine stops sending."""
    close = getattr(stream, "aclose", None)
    if close is not None:
        await close()
