"""Queues moves until their destination accepts another job."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

from omcore.jobs.guests import MOVES_IN
from omcore.jobs.home.progress import MoveProgress
from omcore.runtime.cpu_shares import CpuShares
from omcore.types import NodeId


class WaitingMoves:
    """A queue of moves for each destination and user."""

    def __init__(self, cpu: CpuShares) -> None:
        self._cpu = cpu
        self._places: dict[tuple[NodeId, str], asyncio.Semaphore] = {}

    @contextlib.asynccontextmanager
    async def turn(self, progress: MoveProgress, uid: int) -> AsyncIterator[None]:
        """Wait for one of the destination's move slots and hold it in the block; busier users yield CPU meanwhile.

        A move that is ended while it waits leaves the queue with its error.
        """
        places = self._places.setdefault((progress.dest, progress.user), asyncio.Semaphore(MOVES_IN))
        got: asyncio.Future[bool] = asyncio.create_task(places.acquire())
        either: set[asyncio.Future[Any]] = {got, progress.done}
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if progress.done.done():
                progress.done.result()
            self._cpu.make_way(uid, progress.ticket)
            yield
        finally:
            self._cpu.moved(progress.ticket)
            if not got.cancel():
                places.release()
