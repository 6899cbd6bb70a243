"""Starts transfer workers (see `fork_server.py`) for the engine, and exchanges messages with them.

A worker that succeeds waits for the next transfer of the same account: starting one costs 8 ms of CPU time, which
matters when ten jobs move at once.  A worker that failed or was interrupted is never reused.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import signal
import socket
import threading
from collections.abc import Callable
from typing import Any

from omcore.common import file_server
from omcore.errors import PeerUnreachable, TransportError
from omcore.host.forking.client import ForkClient
from omcore.host.forking.loop import KEEP_S
from omcore.host.linux.available_memory import oom_kills
from omcore.types import Account

_LINE_BYTES = 4 * 1024 * 1024  # one line carries the relay state, 1 MiB, in base64
_END_S = 2.0
_IDLE_S = 0.5  # how long a worker may take to report that it is idle, after the last byte
_MOST_IDLE = 8

OnProgress = Callable[[int, int], None]


class WorkerConnection:
    """The connection to one worker process."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.pid = 0
        self.pidfd = -1
        self.oom_kills = 0  # of this machine, when the task began
        self.account: object = None  # the [uid, gid, groups] that the worker switched to, or None

    async def tell(self, line: dict[str, Any]) -> None:
        """Send a JSON line to the worker.  If the worker has died, the next read reports why."""
        with contextlib.suppress(ConnectionError):
            self.writer.write(json.dumps(line).encode() + b"\n")
            await self.writer.drain()

    async def hear(self) -> dict[str, Any]:
        """Return the worker's next message.  Raises TransportError if the worker has died."""
        try:
            line = await self.reader.readline()
        except ConnectionError:
            line = b""
        if not line.endswith(b"\n"):
            if oom_kills() > self.oom_kills:  # a worker is the kernel's first choice
                raise TransportError("a node ran out of memory during the transfer", "End something on the fuller one.")
            raise TransportError("the transfer worker died")
        report: dict[str, Any] = json.loads(line)
        return report

    def drop(self) -> None:
        """Close the connection, which makes the worker exit."""
        if self.pidfd >= 0:
            os.close(self.pidfd)
            self.pidfd = -1
        self.writer.close()

    async def end(self) -> None:
        """Ask the worker to exit, and kill it after two seconds."""
        # Closing our half tells it, also where an engine without CAP_KILL may not signal the owner's process.
        with contextlib.suppress(OSError):
            self.writer.write_eof()
        try:
            if self.pidfd >= 0:
                async with asyncio.timeout(_END_S):
                    await _readable(self.pidfd)
        except TimeoutError:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                signal.pidfd_send_signal(self.pidfd, signal.SIGKILL)
                await _readable(self.pidfd)
        finally:
            self.drop()


class ForkServer:
    """Manages the process that forks transfer workers: starts it on demand, and stops it after an idle period."""

    def __init__(self, keep_s: float = KEEP_S) -> None:
        self.waiting: dict[bytes, Worker] = {}  # receivers that await a connection, by transfer ID
        self._keep_s = keep_s
        self._client = ForkClient("transfer.fork_server")
        self._busy = 0
        self._idle: list[WorkerConnection] = []
        self._ending: asyncio.TimerHandle | None = None
        self._starting = asyncio.Lock()

    async def warm_up(self) -> None:
        """Start the fork server now, because a transfer is likely to follow."""
        if self._client.is_running():
            return
        self._use()
        try:
            with contextlib.suppress(OSError):  # that transfer will report it
                (await self._make()).close()
        finally:
            self.done()

    def _use(self) -> None:
        self._busy += 1
        if self._ending:
            self._ending.cancel()
            self._ending = None

    async def line(self, task: dict[str, Any]) -> WorkerConnection:
        """Start this task on a worker and return its connection; call `done()` afterwards.  Raises TransportError."""
        self._use()
        try:
            while task["again"] and (idle := self._take(task["account"])):
                with contextlib.suppress(TransportError):  # it died meanwhile: the next one
                    return await _start_task(idle, task)
            sock = await self._make()
            return await _start_task(
                WorkerConnection(*await asyncio.open_unix_connection(sock=sock, limit=_LINE_BYTES)), task
            )
        except OSError as error:
            self.done()
            raise TransportError(f"the transfer worker cannot be started: {error.strerror}") from error
        except BaseException:
            self.done()
            raise

    def _take(self, account: object) -> WorkerConnection | None:
        found = next((line for line in reversed(self._idle) if line.account == account), None)
        if found is not None:
            self._idle.remove(found)
        return found

    async def _make(self) -> socket.socket:
        async with self._starting:
            if not self._client.is_running():
                await file_server.answers(math.inf)  # a new process closes our files, and the loop would wait for that
                self._close()
                threading.Thread(target=self._client.start().wait, daemon=True).start()  # reaps it whenever it exits
            return self._client.fork()

    def done(self, idle: WorkerConnection | None = None) -> None:
        """Record that a worker has finished its task, and keep it for reuse if it is `idle`."""
        if idle is not None and len(self._idle) < _MOST_IDLE:
            self._idle.append(idle)
        elif idle is not None:
            idle.drop()
        self._busy -= 1
        if not self._busy:
            self._ending = asyncio.get_running_loop().call_later(self._keep_s, self._close)

    def _close(self) -> None:
        while self._idle:
            self._idle.pop().drop()
        self._client.hang_up()

    async def close(self) -> None:
        """Stop the fork server; busy workers exit when their own sockets close."""
        if self._ending:
            self._ending.cancel()
        self._close()
        if self._client.process is not None:
            await asyncio.to_thread(self._client.process.wait)


async def _start_task(line: WorkerConnection, task: dict[str, Any]) -> WorkerConnection:
    """Send the task and wait until the worker has started it.  Raises TransportError."""
    try:
        line.oom_kills = oom_kills()
        await line.tell(task)
        report = await line.hear()
        if report["event"] != "began":
            raise TransportError(report.get("text", "the transfer worker sent an unexpected reply"))
        line.pid, line.account = int(report["pid"]), task["account"]
        if line.pidfd < 0:
            with contextlib.suppress(OSError):
                line.pidfd = os.pidfd_open(line.pid)
    except BaseException:
        line.drop()
        raise
    return line


class Worker:
    """The engine's handle on the worker process of one transfer."""

    def __init__(self, fork_server: ForkServer | None, account: Account | None, on_progress: OnProgress | None) -> None:
        self._owns_server = fork_server is None
        self._fork_server = fork_server or ForkServer()
        self._account = account
        self._on_progress = on_progress
        self._line: WorkerConnection | None = None
        self._reusable = False
        self.pid = 0

    async def start(self, task: dict[str, Any]) -> None:
        """Start the task on a worker process.  Raises TransportError."""
        account = self._account
        identity = [account.uid, account.gid, list(account.groups)] if account else None
        self._line = await self._fork_server.line({**task, "account": identity, "again": not self._owns_server})
        self.pid = self._line.pid

    async def tell(self, line: dict[str, Any]) -> None:
        """Send one message to the worker."""
        await self._connection().tell(line)

    async def expect(self, event: str) -> dict[str, Any]:
        """Wait until the worker says `event`. Raises TransportError when it says that it failed, or dies."""
        while True:
            report = await self._connection().hear()
            if report["event"] == "sealed":
                self._reusable = True  # nothing can be rolled back any more, so the worker may finish normally
            if report["event"] == event:
                return report
            if report["event"] == "failed":
                self._reusable = False
                error = (PeerUnreachable if report.get("unanswered") else TransportError)(report["text"])
                error.cut = report.get("cut", False)
                raise error
            if report["event"] == "progress" and self._on_progress:
                self._on_progress(report["done"], report["total"])

    def _connection(self) -> WorkerConnection:
        if self._line is None:
            raise TransportError("this transfer was not started")
        return self._line

    async def stop(self) -> None:
        """Stop the worker or keep it for reuse; either way it leaves no unsealed files on disk."""
        line, self._line = self._line, None
        if line is None:
            return
        if not self._owns_server and self._reusable and await _is_idle(line):
            self._fork_server.done(line)
            return
        try:
            await line.end()
        finally:
            self._fork_server.done()
            if self._owns_server:
                await self._fork_server.close()


async def _is_idle(line: WorkerConnection) -> bool:
    """Wait briefly, and return whether the worker has succeeded and is ready for another task."""
    with contextlib.suppress(TransportError, TimeoutError):
        async with asyncio.timeout(_IDLE_S):
            while True:
                report = await line.hear()
                if report["event"] in ("idle", "failed"):
                    return bool(report["event"] == "idle")
    return False


async def _readable(descriptor: int) -> None:
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(descriptor)
