"""Background work of an engine: each task lives as long as the engine, and ends with it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import traceback
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from omcore.common.file_server import Stalled
from omcore.runtime.user_shares import working_for

log = logging.getLogger(__name__)

CLOSE_TRIES, CLOSE_S = 3, 5.0


class Tasks:
    """Holds the engine's tasks: asyncio itself keeps only weak references, and may drop one that runs."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` in the background until the engine stops, and log any unexpected error."""
        with working_for(None):
            task = asyncio.create_task(work)
        self.keep(task)
        task.add_done_callback(_log_failure)
        return task

    def keep(self, task: asyncio.Task[Any]) -> None:
        """Keep a task alive until the engine stops; the caller handles its errors."""
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def end(self) -> None:
        """Cancel all tasks.  One that ignores this, as a library's may, is cancelled again and then abandoned."""
        for _ in range(CLOSE_TRIES):
            for task in tuple(self._tasks):
                task.cancel()
            if self._tasks:
                await asyncio.wait(tuple(self._tasks), timeout=CLOSE_S)
        for task in self._tasks:
            log.error("task does not end: %r", task.get_coro())


def _log_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        log.error("task failed", exc_info=error)


@contextlib.contextmanager
def logging_errors(what: str) -> Iterator[None]:
    """Log and suppress an error in one piece of work, so that what follows it is still done."""
    try:
        yield
    except Stalled:
        pass
    except Exception:
        log.exception("%s failed", what)


def tick_each(*ticks: Callable[[], object]) -> None:
    """Do each component's periodic work in turn.  One that fails skips no other."""
    for tick in ticks:
        with logging_errors("tick"):
            tick()


def origin(error: BaseException) -> str:
    """Name an unexpected error and the line that raised it, but not its text, which may be private.

    That must do for a report: the log of a batch job's engine ends with it, and some engines have none.
    """
    places = [(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    return type(error).__name__ + "".join(f" in {os.path.basename(file)}:{line}" for file, line in places[-1:])
