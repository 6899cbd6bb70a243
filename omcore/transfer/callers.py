"""Accepts connections on the event loop as plain sockets, which can be passed to another process."""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import socket
from collections.abc import Callable, Coroutine
from typing import Any

Tasks = list[asyncio.Task[None]]


async def accept_each(
    listener: socket.socket, serve: Callable[[socket.socket], Coroutine[Any, Any, None]], tasks: Tasks, most: int
) -> None:
    """Serve each connection in a task and then close it; cancel the oldest `tasks` beyond `most`."""

    async def one(caller: socket.socket) -> None:
        with caller, contextlib.suppress(OSError):
            await serve(caller)

    listener.setblocking(False)
    while True:
        try:
            caller, _ = await asyncio.get_running_loop().sock_accept(listener)
        except OSError:  # out of descriptors, for now
            await asyncio.sleep(0.1)
            continue
        tasks.append(task := asyncio.create_task(one(caller)))
        task.add_done_callback(tasks.remove)
        for old in tasks[:-most]:
            old.cancel()
        await asyncio.sleep(0)  # a flood of callers must not starve the jobs


async def caller_with(token: bytes, listener: socket.socket, most: int) -> socket.socket:
    """Return the first connection that sends this token, reading from up to `most` connections at a time."""
    came: asyncio.Future[socket.socket] = asyncio.get_running_loop().create_future()

    async def hear(caller: socket.socket) -> None:
        if hmac.compare_digest(await read_exactly(caller, len(token)), token) and not came.done():
            came.set_result(caller.dup())

    hearing: Tasks = []
    accepting = asyncio.create_task(accept_each(listener, hear, hearing, most))
    try:
        return await came
    finally:
        for task in (accepting, *hearing):
            task.cancel()
        await asyncio.wait([accepting])  # the loop must let go of the listener before that closes


async def read_exactly(sock: socket.socket, size: int) -> bytes:
    """Read exactly `size` bytes; raises OSError."""
    data = b""
    while len(data) < size:
        if not (more := await asyncio.get_running_loop().sock_recv(sock, size - len(data))):
            raise ConnectionError("the other end hung up")
        data += more
    return data
