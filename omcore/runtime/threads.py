"""A pool of threads that can shrink again, which `ThreadPoolExecutor` cannot."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any


class Threads:
    """A pool of at most `most` threads.  Only the event loop's thread may use it."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._pool: ThreadPoolExecutor | None = None
        self._pending: set[Future[Any]] = set()

    @property
    def full(self) -> bool:
        """Whether all threads of the pool are busy, so that further work would be queued."""
        return len(self._pending) >= self._most

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Run a function in a thread of the pool."""
        self._pool = self._pool or ThreadPoolExecutor(self._most)
        work = self._pool.submit(fn, *args, **kwargs)
        self._pending.add(work)
        work.add_done_callback(self._pending.discard)
        return work

    def end_if_idle(self) -> None:
        """End the threads, unless one has work; later work starts new ones."""
        if not self._pending:
            self.end(wait=False)

    def end(self, wait: bool) -> None:
        """End the threads when their work is done."""
        pool, self._pool = self._pool, None
        if pool is not None:
            pool.shutdown(wait)
