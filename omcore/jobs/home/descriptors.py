"""Relays the data of a job's descriptors above 2 between its runner and the `omview run` or deputy that holds them."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator

from omcore.jobs.home.redirections import RedirectionRelay
from omcore.protocol import pieces, requests
from omcore.runtime.control_socket import Channel

ABSENT_S = 30.0
"""How long `omview run` may take to connect to a new engine; then the job's descriptors are closed."""


class DescriptorRelay:
    """Relays the data of one job's extra descriptors.  It may drop data, because the shim resends it."""

    def __init__(self, to_runner: Callable[[bytes], None], adopted: bool = False) -> None:
        self._adopted = adopted
        self._to_runner = to_runner
        self.redirections = RedirectionRelay(to_runner, ABSENT_S)
        self._waiting: asyncio.Queue[bytes] | None = None
        self.has_deputy = False  # which is waited for as long as it lives: it may be stopped
        self._to_deputy: Callable[[bytes], None] | None = None
        self._pid = 0
        self._missed_since: float | None = None

    def from_runner(self, piece: bytes, now: float) -> None:
        """Forward descriptor data from the runner to `omview run`; if that has gone, have the runner end them all."""
        if self.redirections.from_runner(piece, now):
            return
        if self._to_deputy is not None:
            self._to_deputy(piece)
        if self.has_deputy:
            return
        fd, *_ = pieces.unpack(piece) or (pieces.ALL,)
        if fd in (pieces.KEYS, pieces.FILE_CALL) and not self._adopted:  # it was, before it was saved to a file
            self._to_runner(pieces.pack(fd, 0, pieces.END))
            return
        if self._waiting is not None:
            with contextlib.suppress(asyncio.QueueFull):
                self._waiting.put_nowait(piece)
            return
        if self._missed_since is None:
            self._missed_since = now
        if now - self._missed_since > ABSENT_S or (self._pid and _has_ended(self._pid)):
            self._to_runner(pieces.pack(pieces.ALL, 0, pieces.END))

    @contextlib.contextmanager
    def served_by(self, to_deputy: Callable[[bytes], None]) -> Iterator[Callable[[bytes], None]]:
        """Connect an adopted job's deputy, and yield where its answers go.  Pieces keep their order with output."""
        self._to_deputy = to_deputy
        self._to_runner(pieces.pack(pieces.ALL, 0))
        try:
            yield self._to_runner
        finally:
            if self._to_deputy is to_deputy:
                self._to_deputy = None

    def tell_nice(self, nice: int) -> None:
        """Give the job's root the nice value of its deputy.  This may get lost, so the caller repeats it."""
        self._to_runner(pieces.pack(pieces.NICE, nice + 20))

    async def serve(self, line: Channel, ended: asyncio.Event) -> None:
        """Connect this front end with the job until the job has ended."""
        waiting = self._waiting = asyncio.Queue(pieces.MOST_DESCRIPTORS)
        self._pid, self._missed_since = line.pid, None
        self._to_runner(pieces.pack(pieces.ALL, 0))
        tasks = [asyncio.create_task(work) for work in (self._down(waiting, line), self._up(line))]
        try:
            await ended.wait()
        finally:
            for task in tasks:
                task.cancel()
            if self._waiting is waiting:
                self._waiting = None

    async def _down(self, waiting: asyncio.Queue[bytes], line: Channel) -> None:
        with contextlib.suppress(ConnectionError):
            while True:
                await line.send(requests.Piece(await waiting.get()))

    async def _up(self, line: Channel) -> None:
        while True:
            message = await line.receive()
            if isinstance(message, requests.Piece) and pieces.unpack(message.data):
                self._to_runner(message.data)


def _has_ended(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    return False
