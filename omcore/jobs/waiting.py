"""Waits for a change in the engine's state that has no event of its own."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from omcore.runtime.context import Context

LOOK_S = 0.05


async def until(context: Context, condition: Callable[[], bool], seconds: float | None) -> bool:
    """Wait up to `seconds`, or with None for as long as it takes, for a condition; return whether it holds."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while not condition():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(LOOK_S):
                        await context.news.wait()
    return condition()
