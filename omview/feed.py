"""Follows the engine and turns its answers into Textual messages.  Reconnects when the engine is lost."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

from textual.message import Message

from omcore.errors import OmError
from omcore.types import ClusterView, HardwareView, JobId, ProcDelta, Series
from omview.model.output_lines import Printed

if TYPE_CHECKING:
    from omcore.client import Client
    from omcore.protocol.requests import SessionsSeen

Connect = Callable[[], Awaitable["Client"]]
POLL_S = 2.0
SESSIONS_EVERY = 5  # polls; finding a node's sessions reads all of its processes
MORE_S = 0.1  # between two pieces of output that is there already
RETRIES_S = (1.0, 2.0, 3.0, 5.0)


@dataclass
class SnapshotArrived(Message):
    """The engine's latest view of the cluster."""

    view: ClusterView

    def can_replace(self, message: Message) -> bool:
        """Let newer snapshots replace waiting ones, so that a slow terminal skips some."""
        return isinstance(message, SnapshotArrived)


@dataclass
class HistoryArrived(Message):
    """The engine's load history."""

    history: tuple[Series, ...]


@dataclass
class EngineGone(Message):
    """The engine stopped answering.  The next attempt follows in `retry_s`; None if there is no way to connect."""

    reason: str
    retry_s: float | None


class Feed:
    """Receives the engine's updates, and reconnects after losing it.  `client` is the current connection."""

    def __init__(self, client: Client, connect: Connect | None, post: Callable[[Message], object]) -> None:
        self.client = client
        self._connect = connect
        self._post = post
        self._now = asyncio.Event()

    def try_now(self) -> None:
        """Try to connect now instead of waiting for the next attempt."""
        self._now.set()

    async def follow(self) -> None:
        """Post the engine's snapshots to the app until it exits, reconnecting as needed."""
        failures = 0
        while True:
            reason = "it closed the connection"
            try:
                self._post(HistoryArrived(await self.client.history()))
                async with aclosing(cast(Any, self.client.snapshots())) as views:
                    async for view in views:
                        failures = 0
                        self._post(SnapshotArrived(view))
            except OmError as error:
                reason = error.text
            if self._connect is None:
                self._post(EngineGone(reason, None))
                return
            while True:
                retry = RETRIES_S[min(failures, len(RETRIES_S) - 1)]
                failures += 1
                self._post(EngineGone(reason, retry))
                await self._wait(retry)
                try:
                    self.client = await self._connect()
                    break
                except OmError as error:
                    reason = error.text

    async def _wait(self, seconds: float) -> None:
        self._now.clear()
        try:
            async with asyncio.timeout(seconds):
                await self._now.wait()
        except TimeoutError:
            return

    async def processes(self, nodes: tuple[int, ...], take: Callable[[ProcDelta], None]) -> None:
        """Pass each change of these nodes' process lists to `take`, until cancelled or the engine goes."""
        try:
            async with aclosing(cast(Any, self.client.processes(nodes))) as deltas:
                async for delta in deltas:
                    take(delta)
            reason = "the engine ended it."
        except OmError as error:
            reason = error.text
        self._post(ListFailed(reason))

    async def node(self, number: int, take: Callable[[HardwareView | None, SessionsSeen | None], None]) -> None:
        """Pass a node's hardware report and sessions to `take` every two seconds; None for a request that failed."""
        seen = None
        for turn in itertools.count():
            client = self.client
            if seen is None or turn % SESSIONS_EVERY == 0:
                hardware, seen = await asyncio.gather(
                    _or_none(client.hardware, number), _or_none(client.sessions, number)
                )
            else:
                hardware = await _or_none(client.hardware, number)
            take(hardware, seen)
            await asyncio.sleep(POLL_S)

    async def output(
        self,
        job: JobId,
        printed: Printed,
        last_bytes: int,
        pause_s: float,
        changed: Callable[[], None] = lambda: None,
        task: int = 0,
    ) -> None:
        """Fill `printed` with what a job prints, or this task of a list, until it has ended.  Raises `OmError`."""
        while True:
            before = printed.heard, printed.offsets, printed.ended
            if task:
                piece = await self.client.task_output(job, task, printed.offsets, last_bytes)
            else:
                piece = await self.client.output(job, printed.offsets, last_bytes)
            printed.take(piece)
            if before != (printed.heard, printed.offsets, printed.ended):
                changed()
            if printed.ended:
                return
            await asyncio.sleep(MORE_S if piece.more else pause_s)

    async def poll[T](
        self, ask: Callable[[], Awaitable[T]], take: Callable[[T], None], failed: Callable[[str], None]
    ) -> None:
        """Call `ask` every two seconds and pass its result to `take`. On OmError, call `failed` and stop."""
        while True:
            try:
                take(await ask())
            except OmError as error:
                failed(error.text)
                return
            await asyncio.sleep(POLL_S)


async def _or_none[T](ask: Callable[[int], Awaitable[T]], node: int) -> T | None:
    try:
        return await ask(node)
    except OmError:
        return None


@dataclass
class ListFailed(Message):
    """The process list ended with an error."""

    reason: str
