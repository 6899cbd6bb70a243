"""Limits how many outgoing jobs are frozen at once; the others keep running until their turn.

Concurrent moves share the CPU and the network, so jobs frozen together would all stay frozen until the last byte was
sent.  A large job therefore moves alone, while one small job is dumped as another is sent.  Each user has a separate
queue, so that nobody waits for another user's slow move.
"""

from __future__ import annotations

import asyncio

from omcore.types import JobId

TOGETHER_BYTES = 64 << 20
"""Total memory of the jobs frozen at once: half a second of gigabit Ethernet.  A single job may exceed it."""


class FreezeSlots:
    """One user's jobs that are frozen now, and those that wait for their turn, in order of arrival."""

    def __init__(self) -> None:
        self._now: dict[JobId, int] = {}
        self._waiting: dict[JobId, tuple[int, asyncio.Future[None]]] = {}

    async def enter(self, job: JobId, size_bytes: int, seconds: float) -> None:
        """Wait for the job's turn, the timeout, or a call of `leave`.  The caller checks which happened."""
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
