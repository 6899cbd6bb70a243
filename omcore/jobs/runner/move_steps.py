"""Times this node's steps of a move, so that the log can say which one made a freeze late."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterable
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from omcore.host.linux import procfs
from omcore.host.linux.proc import tree

if TYPE_CHECKING:
    import asyncio

    from omcore.handoff.records import Epoch
    from omcore.runtime.context import Context
    from omcore.types import JobId

log = logging.getLogger(__name__)

_MOST_PROCESSES = 20  # of each pod


class MoveSteps:
    """The steps of one job's latest move.  `shims` returns the PID of each pod that takes part in it."""

    def __init__(self, context: Context, job: JobId, shims: Callable[[], Iterable[int]]) -> None:
        self._context, self._job, self._shims = context, job, shims
        self._began = 0.0
        self._ended: dict[str, float] = {}  # seconds after the start of the first step
        self._running: set[asyncio.Task[None]] = set()
        self._reported: Epoch | None = None

    def first(self, name: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run the first step of a new move in the background."""
        self._began, self._ended = self._context.now(), {}
        return self.then(name, work)

    def then(self, name: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a further step in the background."""
        task, began, ended = self._context.spawn(work), self._began, self._ended
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        task.add_done_callback(lambda _: ended.setdefault(name, self._context.now() - began))
        return task

    def report_late(self, move: Epoch | None) -> None:
        """Log what the move waits for, once.  Call this before the rollback changes it."""
        if not self._began or move in (None, self._reported):
            return
        self._reported = move
        log.warning(
            "freeze late job=%s after_s=%.2f ended=[%s] waiting=[%s] pods=[%s]",
            self._job[:8],
            self._context.now() - self._began,
            ", ".join(f"{name} {at:.2f}" for name, at in self._ended.items()),
            "; ".join(_awaits(task.get_coro()) for task in self._running),
            "; ".join(", ".join(map(_process, tree(shim)[:_MOST_PROCESSES])) for shim in self._shims()),
        )


def _awaits(work: object) -> str:
    """Return the chain of calls in which a coroutine is suspended."""
    calls = []
    while isinstance(work, CoroutineType) and work.cr_frame:
        calls.append(f"{work.__qualname__}:{work.cr_frame.f_lineno}")
        work = work.cr_await
    return " > ".join(calls)


def _process(pid: int) -> str:
    status = procfs.status_or_empty(pid)  # /proc/PID/stat could block on an execve() that hangs
    return f"{pid} {status.get('Name', '')!a} {status.get('State', 'X')[0]}"
