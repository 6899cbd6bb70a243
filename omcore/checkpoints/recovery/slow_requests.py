"""Helpers for requests that can take as long as sending a large job over a slow link."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable, Iterator
from contextlib import contextmanager
from typing import Any

from omcore.common.text import clean
from omcore.errors import PeerUnreachable, Refused
from omcore.runtime.context import Context
from omcore.types import NodeId

ASK_S = 3.0
LONGEST_S = 6 * 3600.0


async def ask_long[T](context: Context, node: NodeId, question: object, answer: type[T]) -> T:
    """Wait for a node's answer for as long as the node is responding; raises `OmError`."""
    asking = asyncio.create_task(context.ask(node, question, answer, LONGEST_S))
    try:
        while not (await asyncio.wait({asking}, timeout=ASK_S))[0]:
            if context.is_lost(node):
                raise PeerUnreachable(f"{context.cluster.name(node)} is not responding.", "See: omview nodes")
        return asking.result()
    finally:
        asking.cancel()


@contextmanager
def refusing_os_errors(context: Context) -> Iterator[None]:
    """Convert OSError to `Refused`, because an OSError would not reach the remote caller."""
    try:
        yield
    except OSError as error:
        path = f" ({clean(str(error.filename), 200)})" if error.filename else ""
        text = f"{context.info.name}: {error.strerror or 'it took too long'}{path}."
        raise Refused(text, "See there: omview doctor") from error


class Once:
    """Runs a request once: it survives a disconnect, and retries share its result."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._tasks: dict[Hashable, asyncio.Task[Any]] = {}

    async def __call__[T](self, key: Hashable, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        if key not in self._tasks:
            task = self._tasks[key] = asyncio.create_task(work())
            task.add_done_callback(lambda _: self._tasks.pop(key).cancelled() or task.exception())
            self._context.tasks.keep(task)
        with refusing_os_errors(self._context):
            result: T = await asyncio.shield(self._tasks[key])
        return result
