"""Runs this node's steps of a move.  None fails unnoticed, and the log can say which one made a freeze late."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from omcore.errors import BUG, REPORT_BUG, OmError
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.runtime.tasks import origin

if TYPE_CHECKING:
    from omcore.handoff.records import Epoch
    from omcore.runtime.context import Context
    from omcore.types import JobId

log = logging.getLogger(__name__)

_MOST_PROCESSES = 20  # of each pod
AGAIN_S, AGAIN_MOST_S = 0.25, 60.0

Failed = Callable[[str, str, str], None]
"""Tells the state machine that a step has failed: with the reason, a hint and the error's code."""


class MoveSteps:
    """The steps of one job's latest move.  `shims` returns the PID of each pod that takes part in it."""

    def __init__(self, context: Context, job: JobId, shims: Callable[[], Iterable[int]]) -> None:
        self._context, self._job, self._shims = context, job, shims
        self._began = 0.0
        self._ended: dict[str, float] = {}  # seconds after the start of the first step
        self._running: set[asyncio.Task[None]] = set()
        self._reported: Epoch | None = None

    def first(self, name: str, work: Coroutine[Any, Any, None], failed: Failed) -> asyncio.Task[None]:
        """Run the first step of a new move in the background."""
        self._began, self._ended = self._context.now(), {}
        return self.then(name, work, failed)

    def then(self, name: str, work: Coroutine[Any, Any, None], failed: Failed) -> asyncio.Task[None]:
        """Run a further step in the background.  If it raises, its traceback is logged and `failed` is called."""

        def last_handler(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                failed(*failure_of(error))

        task, began, ended = self._context.spawn(work), self._began, self._ended
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        task.add_done_callback(lambda _: ended.setdefault(name, self._context.now() - began))
        task.add_done_callback(last_handler)
        return task

    async def insist(self, work: Callable[[], Coroutine[Any, Any, None]], wanted: Callable[[], bool]) -> None:
        """Run a step that lets the job resume, again and again while it raises and is still `wanted`.

        There is nothing to roll back to, and giving up would leave the job frozen.
        """
        pause = AGAIN_S
        while True:
            try:
                return await work()
            except Exception as error:
                log.exception("resume failed job=%s", self._job[:8])
                if pause == AGAIN_S and wanted():
                    text = f"job {self._job[:8]} has not resumed yet: {failure_of(error)[0]}"
                    self._context.cluster.event("error", self._context.info.name, text)
            await asyncio.sleep(pause)
            pause = min(2 * pause, AGAIN_MOST_S)
            if not wanted():
                return None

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


def failure_of(error: BaseException) -> tuple[str, str, str]:
    """Return the reason and hint to show the user for an error, and its code."""
    if isinstance(error, OmError):
        return error.text.rstrip("."), error.hint, error.code
    if isinstance(error, OSError) and error.strerror:
        return f"a system call failed: {error.strerror}", "", ""
    if isinstance(error, TimeoutError):
        return "it took too long", "Is the network or the disk slow? Try again.", ""
    if isinstance(error, OSError):
        return f"a system call failed: {origin(error)}", "", ""
    return f"omview has a bug ({origin(error)})", REPORT_BUG, BUG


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
