"""Ends a login session and waits until it is gone, for `omview disconnect` and the app."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time

from omcore.client import Client
from omcore.errors import OmError, UsageError
from omcore.types import ProcKey, SessionView

SIGNALS = 3
WAIT_S = 3.0
"""How long a session is given to end after each signal."""
POLL_S = 0.2


async def end_session(client: Client, session: SessionView, node: str) -> None:
    """End a session of the node with this name; raises OmError if it is still there afterwards.

    The signal is repeated: the sshd of a login by root notices one that arrives while it is busy only when something
    else wakes it.
    """
    holder = session.holder
    # A shell that leads its terminal ignores SIGTERM, and the program that serves it may serve other terminals too.
    number = signal.SIGHUP if session.tty and holder == session.key else signal.SIGTERM
    await client.signal_process(holder, number)
    for _ in range(SIGNALS - 1):
        if await _ends(client, holder):
            return
        with contextlib.suppress(UsageError):  # it has just ended
            await client.signal_process(holder, number)
    if not await _ends(client, holder):
        raise OmError(
            f"The session of {session.user} on {node} has not ended after {number.name}.",
            f"On {node}: kill -KILL {holder.pid}",
        )


async def _ends(client: Client, holder: ProcKey) -> bool:
    """Return whether the node says within `WAIT_S` that this process holds no session any more."""
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        seen = await client.sessions(holder.node)
        if holder.node not in seen.silent and all(one.holder != holder for one in seen.sessions):
            return True
        await asyncio.sleep(POLL_S)
    return False
