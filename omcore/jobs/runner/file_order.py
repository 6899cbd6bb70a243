"""Keeps a job's messages behind its changes to home's files, and behind those of whoever sends it a message.

On one machine, whoever gets a message sees all that its sender has written before.  With `--files home` a write may
still be on its way, and so may the news of it.  So each message that leaves or enters such a pod waits for a barrier.
"""

from __future__ import annotations

import asyncio
import os
import select
from collections import deque
from collections.abc import Callable

from omcore.jobs.runner.home_view import HomeView

MOST_WAITING = 1024


class Gate:
    """Passes messages on in their order, each after a barrier that began after it came.  Many share one barrier."""

    def __init__(self, outward: bool) -> None:
        """`outward`: the messages leave the pod."""
        self._outward = outward
        self._waiting: deque[Callable[[], object]] = deque()
        self._work: asyncio.Task[None] | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a message waits."""
        return bool(self._waiting)

    def put(self, view: HomeView | None, deliver: Callable[[], object]) -> None:
        """Deliver a message later, or all at once if there is no `view`.  It is dropped, as on a network, if full."""
        if view is None:
            self.open()
            deliver()
        elif len(self._waiting) < MOST_WAITING:
            self._waiting.append(deliver)
            if self._work is None or self._work.done():
                self._work = asyncio.create_task(self._pass_on(view))

    async def _pass_on(self, view: HomeView) -> None:
        while count := len(self._waiting):
            await view.barrier(self._outward)  # trouble ends the job, whose last words must still get out
            for deliver in [self._waiting.popleft() for _ in range(count)]:
                deliver()

    def open(self) -> None:
        """Deliver all that waits, without a barrier."""
        for deliver in self.close():
            deliver()

    def close(self) -> list[Callable[[], object]]:
        """Stop waiting, and return what was not delivered."""
        if self._work is not None:
            self._work.cancel()
        waiting, self._waiting, self._work = list(self._waiting), deque(), None
        return waiting


class BlockingGate:
    """Holds a thread's messages back.  A worker sends ten for each task, so the view is asked only when it must be."""

    def __init__(self, view: HomeView, outward: bool, given_up: Callable[[], bool]) -> None:
        self._view, self._outward, self._given_up = view, outward, given_up
        self._lasting: list[int] = []
        self._expired = select.poll()

    def wait(self) -> None:
        """Return when a message that has come may pass.  Raises OSError."""
        if self._lasting and not self._expired.poll(0):
            return
        self.close()
        self._lasting = self._view.blocking_barrier(self._outward, self._given_up)
        for fd in self._lasting:
            self._expired.register(fd, select.POLLIN)

    def close(self) -> None:
        """Forget the last barrier."""
        for fd in self._lasting:
            self._expired.unregister(fd)
            os.close(fd)
        self._lasting = []
