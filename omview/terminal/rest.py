"""Lets `omview run` return when the job's first process has ended, while a fork of it serves the rest of the job.

The fork takes over the event loop with its connection to the engine, so no byte is lost or repeated.  It holds the
caller's streams only as long as the job does, so that a reader sees their end when it would without omview.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import os
import sys
from collections.abc import Callable, Coroutine
from typing import Any


class Rest:
    """Connects an `Attachment` with `run_to_first_end`."""

    def __init__(self) -> None:
        self.status: int | None = None  # with which the command is to return
        self.due = asyncio.Event()
        self._decided = asyncio.Event()

    async def hand_over(self, status: int) -> None:
        """End this process with `status`; no other thread may be at work.  Returns in the fork, or if there is none."""
        self.status = status
        self.due.set()
        await self._decided.wait()

    def resume(self) -> None:
        """Let `hand_over` return."""
        self._decided.set()


def run_to_first_end(main: Callable[[Rest], Coroutine[Any, Any, int]], leave: Callable[[int], int]) -> int:
    """Run `main`, and return the exit code that `leave` makes of its status.  Exits with that at a hand-over."""
    rest = Rest()

    async def until_due(task: asyncio.Task[int]) -> None:
        due = asyncio.create_task(rest.due.wait())
        await asyncio.wait({task, due}, return_when=asyncio.FIRST_COMPLETED)
        due.cancel()

    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        task = loop.create_task(main(rest))
        runner.run(until_due(task))
        if rest.status is not None:
            is_fork = _leave_to_fork(rest.status, leave)
            loop.set_default_executor(concurrent.futures.ThreadPoolExecutor())
            rest.resume()
            try:
                loop.run_until_complete(task)
            finally:
                if is_fork:
                    os._exit(0)
        status = task.result()
    return leave(status)


def _leave_to_fork(status: int, leave: Callable[[int], int]) -> bool:
    """Exit, and return True in a fork.  False if none can be made, so that this process stays until the job's end."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError):
            stream.flush()
    try:
        child = os.fork()
    except OSError:
        return False
    if child:
        code = 1
        try:
            code = leave(status)
        finally:
            os._exit(code)  # any cleanup would act on the loop and the connection, which are the fork's
    os.setsid()
    os.chdir("/")
    return True


def release(fd: int) -> None:
    """Close one of the caller's standard streams."""
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, fd)
    os.close(null)
