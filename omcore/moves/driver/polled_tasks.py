"""Background tasks whose results another node collects by repeating its request."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable

WAIT_S = 5.0
"""How long a request waits for its task before the answer is "not yet"."""
FORGET_S = 300.0
"""How long a result waits for the other node, which may have given up."""


class PolledTasks[T]:
    """Keeps each task until its result is collected or has expired."""

    def __init__(self) -> None:
        self._tasks: dict[Hashable, asyncio.Task[T]] = {}

    def __contains__(self, key: Hashable) -> bool:
        return key in self._tasks

    def add(self, key: Hashable, task: asyncio.Task[T]) -> None:
        """Keep a running task under this key."""
        self._tasks[key] = task
        task.add_done_callback(lambda _: task.get_loop().call_later(FORGET_S, self._forget, key, task))

    async def collect(self, key: Hashable) -> asyncio.Task[T] | None:
        """Remove and return a task if it finishes within `WAIT_S`."""
        task = self._tasks[key]
        await asyncio.wait({task}, timeout=WAIT_S)
        if not task.done():
            return None
        self._forget(key, task)
        return task

    def _forget(self, key: Hashable, task: asyncio.Task[T]) -> None:
        if self._tasks.get(key) is task:
            del self._tasks[key]
