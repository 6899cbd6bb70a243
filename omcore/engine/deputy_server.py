"""The door for deputies in place: each is seated at its job's terminal as any other deputy, in frames of its own.

Who may come is known beforehand: the very process that was written down when its program was adopted, which the
kernel vouches for.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any

from omcore.adoption import deputy_frames as wire
from omcore.adoption import parts
from omcore.adoption.deputy_registry import DeputyRegistry
from omcore.errors import PodError, RemoteProtocolError
from omcore.jobs.attach import Attach
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.protocol import frames, requests
from omcore.protocol.frames import STREAMS
from omcore.runtime.control_socket import peer_pid
from omcore.types import JobId

log = logging.getLogger(__name__)

MAX_DEPUTIES = 512
GREET_S = 10.0
READ = 65536


class Deputies:
    """Listens for deputies as long as the engine lives."""

    def __init__(self, jobs: Jobs, deputies: DeputyRegistry, attach: Attach) -> None:
        self._jobs = jobs
        self._deputies = deputies
        self._attach = attach
        self._path: Path = deputies.socket
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()
        self._doors: dict[int, asyncio.Server] = {}  # in pods, by their mount namespace
        deputies.open_door = self._open_door

    async def start(self) -> None:
        """Bind the socket; the engine's lock says that nobody else is there."""
        self._path.unlink(missing_ok=True)
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        mask = os.umask(0o111 if self._jobs.permissions.system else 0o177)  # those of its users are theirs
        try:
            sock.bind(str(self._path))
        finally:
            os.umask(mask)
        self._server = await asyncio.start_unix_server(self._serve, sock=sock)
        for pid in self._deputies.in_pods():
            try:
                await self._open_door(pid)
            except PodError as error:  # it has just ended, and its part with it
                log.warning("no door for the deputy pid=%d error=%s", pid, error.text)

    async def _open_door(self, pid: int) -> None:
        """Listen in the pod where this process is, which sees nothing of ours; raises PodError."""
        try:
            pod = parts.pod_of(pid)
            if pod not in self._doors:
                self._doors[pod] = await asyncio.start_unix_server(self._serve, sock=parts.door_of(pid))
        except OSError as error:
            raise PodError(f"its pod takes no door for a deputy: {error.strerror}") from error

    async def close(self) -> None:
        """Hang up: deputies wait for the next engine."""
        for door in self._doors.values():
            door.close()
        if self._server:
            self._server.close()
            self._path.unlink(missing_ok=True)
        for writer in tuple(self._writers):
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        stranger = self._deputies.job_of(peer_pid(writer.get_extra_info("socket"))) is None
        if stranger or len(self._writers) >= MAX_DEPUTIES:  # or a moment too early: then it comes again
            writer.close()
            return
        self._writers.add(writer)
        try:
            await self._seat(reader, writer)
        except (ConnectionError, TimeoutError, asyncio.CancelledError):
            pass
        except (RemoteProtocolError, ValueError, KeyError, TypeError, IndexError, struct.error) as error:
            log.warning("deputy nonsense pid=%d error=%s", peer_pid(writer.get_extra_info("socket")), error)
        finally:
            self._writers.discard(writer)
            writer.close()

    async def _seat(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        line = _Line(reader, writer)
        async with asyncio.timeout(GREET_S):
            kind, payload = await line.next()
        if kind != wire.K_HELLO:
            raise RemoteProtocolError("no greeting")
        hello = frames.unpack(payload)
        job, offsets = JobId(hello["job"]), tuple(map(int, hello["offsets"]))
        pid = peer_pid(writer.get_extra_info("socket"))
        home = self._jobs.homes.get(job)
        if home is None or len(offsets) != len(STREAMS) or self._deputies.job_of(pid) != job:
            return
        writer.write(frames.frame(wire.K_ATTACHED, frames.pack({"typed": home.terminal.next_typed})))
        await self._stand(home, line, (offsets[0], offsets[1], offsets[2]))

    async def _stand(self, home: HomeJob, line: _Line, offsets: tuple[int, int, int]) -> None:
        line.muted = lambda: self._deputies.stopped_itself(home.id)
        hearing = asyncio.create_task(line.hear())
        seated = asyncio.create_task(self._attach.sit(home, line, offsets, 0))
        try:
            await asyncio.wait({hearing, seated}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in (hearing, seated):
                task.cancel()
            results = await asyncio.gather(hearing, seated, return_exceptions=True)
        for result in results:
            if isinstance(result, Exception):
                raise result


class _Line:
    """One deputy's connection, as the terminal of a job wants to see it (`omcore.runtime.control_socket.Channel`)."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._splitter = frames.Splitter()
        self._ready: list[tuple[int, bytes]] = []
        self._inbox: asyncio.Queue[Any] = asyncio.Queue(256)
        self.muted: Callable[[], bool] = lambda: False  # the job was stopped because the deputy was: it knows

    @property
    def pid(self) -> int:
        """The deputy's process."""
        return peer_pid(self._writer.get_extra_info("socket"))

    async def next(self) -> tuple[int, bytes]:
        """The next frame; raises ConnectionError at the end."""
        while not self._ready:
            data = await self._reader.read(READ)
            if not data:
                raise ConnectionResetError("the deputy hung up")
            self._ready = list(self._splitter.feed(data))
        return self._ready.pop(0)

    async def hear(self) -> None:
        """Put what the deputy says where `receive` finds it."""
        while True:
            kind, payload = await self.next()
            await self._inbox.put(_request(kind, payload))

    async def receive(self) -> Any:
        """The next message of the deputy."""
        return await self._inbox.get()

    def write(self, message: object) -> None:
        """Queue a message without waiting."""
        if not self._writer.is_closing() and not (isinstance(message, requests.Stopped) and self.muted()):
            self._writer.write(_said(message))

    async def send(self, message: object) -> None:
        """Send a message."""
        self.write(message)
        with contextlib.suppress(ConnectionError):
            await self._writer.drain()


def _request(kind: int, payload: bytes) -> object:
    """What a frame of a deputy means; raises ValueError or KeyError for none."""
    if kind == wire.K_TYPED:
        (offset,) = frames.IN.unpack_from(payload)
        return requests.Input(offset, payload[frames.IN.size :])
    if kind == wire.K_TYPED_EOF:
        (offset,) = frames.IN.unpack(payload)
        return requests.Input(offset, b"", True)
    if kind == wire.K_WROTE:
        number, offset = frames.OUT.unpack(payload)
        return requests.Consumed(STREAMS[number], offset)
    if kind == wire.K_SIGNALLED:
        return requests.SendSignal(payload[0])
    if kind == wire.K_WINDOW:
        return requests.Resize(*frames.SIZE.unpack(payload))
    if kind == wire.K_BROKEN:
        return requests.CloseOutput(STREAMS[payload[0]])
    raise ValueError(f"a frame of kind {kind}")


def _said(message: object) -> bytes:
    """The frame for what a job's terminal tells its deputies."""
    match message:
        case requests.Output():
            head = frames.OUT.pack(STREAMS.index(message.stream), message.offset)
            return frames.frame(wire.K_PRINTED, head, message.data)
        case requests.Rewound():
            return frames.frame(wire.K_REWOUND, frames.OUT.pack(STREAMS.index(message.stream), message.offset))
        case requests.InputState():
            state = wire.INPUT.pack(message.taken, message.typed, message.again)
            return frames.frame(wire.K_INPUT, state)
        case requests.Stopped():
            return frames.frame(wire.K_JOB_STOPPED, bytes((message.signum,)))
        case requests.Notice():
            return frames.frame(wire.K_NOTICE, message.text.encode("utf-8", "replace"))
        case requests.JobEnded():
            return frames.frame(wire.K_JOB_ENDED, frames.pack({"status": message.status, "text": message.text}))
        case _:
            raise TypeError(f"a deputy is not told of {type(message).__name__}")
