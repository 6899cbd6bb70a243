"""Which jobs of this node stand still on their way out: few at a time, the others run on until it is their turn.

All that leave together share the processor and the network.  Frozen together, each of them would stand still until the
last byte of all had gone.  So a large one goes alone; of small ones one is saved while the bytes of another are on
their way.  Each user has a line of their own, so that nobody waits for another's slow move.
"""

from __future__ import annotations

import asyncio

from omcore.types import JobId

TOGETHER_BYTES = 64 << 20
"""Memory of those that stand still at the same time: half a second of a gigabit's network.  One may have more."""


class FreezeSlots:
    """One user's jobs that are frozen now, and those that wait for their turn, in order of arrival."""

    def __init__(self) -> None:
        self._now: dict[JobId, int] = {}
        self._waiting: dict[JobId, tuple[int, asyncio.Future[None]]] = {}

    async def enter(self, job: JobId, size_bytes: int, seconds: float) -> None:
        """Wait until it is the job's turn, or so long, or until it `leave`s: the caller looks which of them it was."""
        if self._waiting or not self._room(size_bytes):
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting[job] = size_bytes, turn
            await asyncio.wait({turn}, timeout=seconds)
            self._waiting.pop(job, None)
        self._now[job] = size_bytes

    def leave(self, job: JobId) -> None:
        """Free the job's freeze slot, or its place in the queue; harmless if it has neither."""
        if waits := self._waiting.pop(job, None):
            waits[1].set_result(None)
        self._now.pop(job, None)
        while self._waiting:
            following, (size_bytes, turn) = next(iter(self._waiting.items()))
            if not self._room(size_bytes):
                return
            del self._waiting[following]
            self._now[following] = size_bytes
            turn.set_result(None)

    def _room(self, size_bytes: int) -> bool:
        return not self._now or sum(self._now.values()) + size_bytes <= TOGETHER_BYTES
