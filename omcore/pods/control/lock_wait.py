"""Repeats a call for a dump until it meets the job between its transactions: see `omcore/capture/file_locks`."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from typing import Any

from omcore.capture.file_locks import moments
from omcore.shim.protocol import DumpCall

_PAUSE_S = 0.01


async def between_locks(call: DumpCall, ask: Callable[[DumpCall], Awaitable[dict[str, Any]]]) -> dict[str, Any]:
    """Return the shim's last answer.  A job that is only saved is dumped anyway: its resume checks its files."""
    until = time.monotonic() + moments.WAIT_S
    while (answer := await ask(call)).get("short_lock"):
        if time.monotonic() > until:
            return answer if call["passes_locks"] else await ask({**call, "awaits_locks": False})
        await asyncio.sleep(random.uniform(0, _PAUSE_S))  # equal pauses could meet the same point of a cycle each time
    return answer
