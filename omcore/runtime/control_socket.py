"""The engine's control socket: frames, who may connect, and one task per request.

The kernel identifies the user at the other end, and both ends check it.  So clients reject an impostor at the
socket's path, and the engine rejects unauthorised users.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from omcore import FULL_VERSION
from omcore.common import bulk
from omcore.errors import BUG, REPORT_BUG, ConfigError, OmError, Refused, RemoteProtocolError
from omcore.protocol import requests
from omcore.protocol.codec import CHUNK, MAX_CONTROL_BYTES
from omcore.protocol.frames import BULK
from omcore.protocol.requests import CONTROL, Cancel, Done, Failed, Hello
from omcore.runtime.cpu_shares import CpuShares
from omcore.runtime.rates import READS
from omcore.runtime.tasks import origin
from omcore.runtime.user_shares import OPEN_REQUESTS, READS_IN_ONE, UserShare, decoded_bytes
from omcore.users.accounts import person_of
from omcore.users.confinement import FREE, Confinement, confinement_of

log = logging.getLogger(__name__)

HEAD = struct.Struct(">II")
MAX_CONNECTIONS = 256
MAX_REQUESTS = 64
USER_CONNECTIONS = 64
"""Connection limit per user of a system engine; each attached job needs one."""
ASSURED_CONNECTIONS = 8
"""Connections that a user gets even beyond `MAX_CONNECTIONS`, until the total is three times that limit."""
SPARED_BY_JOBS = 16
"""Connections of a user that their jobs cannot take, so that the user can still cancel those."""
TERMINALS = (
    requests.Run,
    requests.Attach,
    requests.AskLogs,
    requests.ServeDescriptors,
    requests.SubmitList,
    requests.FollowList,
)
TYPED = (
    requests.Consumed,
    requests.Input,
    requests.Resize,
    requests.SendSignal,
    requests.CloseOutput,
    requests.Piece,
    requests.TaskRead,
)
"""The only messages that may follow a request, which must be one of `TERMINALS`."""
HELLO_S = 30.0
"""How long a front end may take to greet."""
CREDENTIALS = struct.Struct("3i")


def _credentials(sock: socket.socket) -> tuple[int, ...]:
    return CREDENTIALS.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))


def peer_uid(sock: socket.socket) -> int:
    """Return the user at the other end of a unix socket, as of the moment it connected."""
    return _credentials(sock)[1]


def peer_gid(sock: socket.socket) -> int:
    """Return the group at the other end, as of the moment it connected."""
    return _credentials(sock)[2]


def peer_pid(sock: socket.socket) -> int:
    """Return the PID at the other end, as of the moment it listened or connected; not for authentication."""
    return _credentials(sock)[0]


def bind_socket(path: Path, everybody: bool) -> socket.socket:
    """Bind a unix socket in place of whatever is at `path`.  Only this user may connect, unless `everybody`."""
    path.unlink(missing_ok=True)
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    mask = os.umask(0o111 if everybody else 0o177)
    try:
        sock.bind(str(path))
    finally:
        os.umask(mask)
    return sock


def frame(request: int, message: object) -> bytes:
    """Encode one message with its header."""
    body = CONTROL.encode(message)
    return HEAD.pack(len(body), request) + body


async def read_frame(reader: asyncio.StreamReader, begun: bytes = b"") -> tuple[int, Any]:
    """Return the next (request, message); raises `RemoteProtocolError`, and `IncompleteReadError` at the end.

    `begun`: its first bytes, if they have been read already.
    """
    length, request = HEAD.unpack(begun + await reader.readexactly(HEAD.size - len(begun)))
    if length > MAX_CONTROL_BYTES:
        raise RemoteProtocolError(f"a frame of {length} bytes")
    return request, CONTROL.decode(await reader.readexactly(length))


class JobCaller(NamedTuple):
    """Who is behind a connection from inside a job.  The kernel cannot tell, since the job may run anywhere."""

    uid: int
    gid: int
    confinement: Confinement = FREE
    refusal: OmError | None = None  # it is the answer to the greeting
    job: str = ""  # its id


class Channel:
    """One request of a front end: `receive` returns what it sends later, `send` answers it."""

    def __init__(self, number: int, connection: _Connection, request: object, size: int) -> None:
        self.number = number
        self.uid = connection.uid
        self.gid = connection.gid
        self.pid = connection.pid  # not for authentication
        self.in_job = connection.job is not None
        self.job = connection.job.job if connection.job else ""
        self.share = connection.share
        self.confinement = connection.confinement
        self.task: asyncio.Task[None] | None = None
        self.gone = False  # the front end has hung up, or cancelled this request
        self._must_finish = type(request) in requests.ORDERS  # until its first answer
        self._writer = connection.writer
        self._expects = TYPED if isinstance(request, TERMINALS) else ()
        self._inbox: asyncio.Queue[tuple[Any, int]] = asyncio.Queue(256)
        self._held_bytes = 0
        self._hold(size)
        self.share.requests += 1

    def _hold(self, size: int) -> None:
        self._held_bytes += size
        self.share.held_bytes += size

    async def put(self, message: object, size: int) -> None:
        """Queue what the front end sent under this request; raises `RemoteProtocolError` if none is expected."""
        if not isinstance(message, self._expects):
            raise RemoteProtocolError(f"{type(message).__name__} does not belong to that request")
        if not self.gone:
            self._hold(size)
            await self._inbox.put((message, size))

    def hang_up(self) -> None:
        """End the request, whose front end waits no longer.  An order first runs until it has an answer.

        Meanwhile it still counts against its user's limits.
        """
        self.gone = True
        if self.task and not self._must_finish:
            self.task.cancel()

    def end(self) -> None:
        """Stop counting this request and its memory against the user's limits."""
        self.share.requests -= 1
        self._hold(-self._held_bytes)
        while not self._inbox.empty():  # the connection may wait for room in it
            self._inbox.get_nowait()

    @property
    def closed(self) -> bool:
        """Whether no answer can reach the front end any more."""
        return self.gone or self._writer.is_closing()

    def write(self, message: object) -> None:
        """Queue a message without waiting, for callers that limit the queue themselves."""
        if self._must_finish:
            self._must_finish = False
            if self.gone:
                self.hang_up()
        if not self.closed:
            self._writer.write(frame(self.number, message))
            self.share.wrote()

    async def send(self, message: object) -> None:
        """Send a message, waiting for a slow front end."""
        self.write(message)
        if not self.gone:
            await self._writer.drain()

    async def receive(self) -> Any:
        """Return the next message of the front end for this request."""
        message, size = await self._inbox.get()
        self._hold(-size)
        return message


Handler = Callable[[Any, Channel], Awaitable[None]]


class ControlServer:
    """Listens on the control socket and runs `handler(message, channel)` as a task for each request.

    Serves its own user and root; with `everybody` all users of this machine, and says whose request it is.
    """

    def __init__(
        self,
        path: Path,
        handler: Handler,
        everybody: bool = False,
        hung_up: Callable[[int, str], None] = lambda uid, why: None,
        cpu: CpuShares | None = None,
    ) -> None:
        """`hung_up` is called with the uid and the reason when the server closes a connection."""
        self._hung_up = hung_up
        self._cpu = cpu or CpuShares(divided=False)
        self._path = path
        self._everybody = everybody
        self._shares: dict[int, UserShare] = {}
        self._handler = handler
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()

    async def start(self) -> None:
        """Open the socket; raises `ConfigError` if another engine answers on it."""
        if await self._answered():
            raise ConfigError(
                f"Another engine already answers on {self._path}.",
                "Use it: `omview` connects automatically. Or end it first: omview serve --stop",
            )
        sock = bind_socket(self._path, self._everybody)
        self._server = await asyncio.start_unix_server(self.serve, sock=sock, limit=BULK)

    async def _answered(self) -> bool:
        try:
            _, writer = await asyncio.open_unix_connection(str(self._path))
        except OSError:
            return False
        writer.close()
        return True

    async def close(self) -> None:
        """Stop listening, and close all connections."""
        if self._server:
            self._server.close()
            self._path.unlink(missing_ok=True)
        for writer in tuple(self._writers):
            writer.close()

    async def serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, job: JobCaller | None = None
    ) -> None:
        """Answer one front end, over whatever connection, until it hangs up."""
        uid = job.uid if job else peer_uid(writer.get_extra_info("socket"))
        share = self._share_of(uid)
        if not self._welcome(share, SPARED_BY_JOBS if job else 0):
            self._hung_up(uid, "no further connection is allowed")
            writer.close()
            return
        if sock := writer.get_extra_info("socket"):
            bulk.make_room(sock.fileno(), BULK)
        self._writers.add(writer)
        share.writers.add(writer)
        try:
            talk = _Connection(reader, writer, uid, share, job).talk(self._handler)
            await self._cpu.run(share.user if share.limited else None, talk)
        except asyncio.IncompleteReadError, ConnectionError, TimeoutError:
            pass
        except RemoteProtocolError as error:
            self._hung_up(uid, error.text)
        finally:
            self._writers.discard(writer)
            share.writers.discard(writer)
            if share.limited:
                writer.transport.abort()  # close() would keep unread answers, and nothing counts them any more
            writer.close()

    def _share_of(self, uid: int) -> UserShare:
        """Return a user's resource counters, which outlive their connections until their rate limit has recovered."""
        now = asyncio.get_running_loop().time()
        self._shares = {
            user: one for user, one in self._shares.items() if one.writers or one.requests or not one.pace.is_full(now)
        }
        limited = uid not in (os.getuid(), 0)
        user = person_of(uid) if limited else uid
        return self._shares.setdefault(user, UserShare(user, limited))

    def _welcome(self, share: UserShare, spared: int) -> bool:
        """Return whether a user may open another connection.  Root and the engine's owner ignore the total limit."""
        own = len(share.writers)
        if not share.limited:
            return own + spared < MAX_CONNECTIONS
        room = len(self._writers) < MAX_CONNECTIONS * (3 if own < ASSURED_CONNECTIONS else 1)
        return self._everybody and room and own + spared < USER_CONNECTIONS


class _Connection:
    """One front end, with its open requests."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        uid: int,
        share: UserShare,
        job: JobCaller | None,
    ) -> None:
        self._reader = reader
        self.writer = writer
        self.uid = uid
        self.job = job
        self.gid = job.gid if job else peer_gid(writer.get_extra_info("socket"))
        self.pid = 0 if job else peer_pid(writer.get_extra_info("socket"))
        self.share = share
        self.confinement: Confinement = job.confinement if job else FREE
        self._channels: dict[int, Channel] = {}

    async def talk(self, handler: Handler) -> None:
        """Answer requests until the front end disconnects; raises as `read_frame`."""
        if not await self._greet():
            return
        try:
            while True:
                await self._take(handler, *await self._read())
                if self.share.limited:
                    await asyncio.sleep(0)  # yield, or buffered frames would starve other users
        finally:
            for channel in self._channels.values():
                channel.hang_up()

    async def _greet(self) -> bool:
        await self.share.wait_turn()
        async with asyncio.timeout(HELLO_S):
            _, hello, _ = await self._read()
        if not isinstance(hello, Hello):
            self.writer.write(frame(0, Failed("ProtocolError", "A front end must begin with a greeting.")))
            await self.writer.drain()
            return False
        if self.job and (error := self.job.refusal):
            self.writer.write(frame(0, Failed(type(error).__name__, error.text, error.hint)))
            await self.writer.drain()
            return False
        if self.share.limited and not (self.job or self.writer.is_closing()):
            sock = self.writer.get_extra_info("socket")
            self.confinement = confinement_of(sock, self.pid, self.uid)
        self.writer.write(frame(0, Hello(version=FULL_VERSION)))
        return not self.writer.is_closing()

    async def _read(self) -> tuple[int, Any, int]:
        """Return the next request number, message, and its size in memory.  A frame is checked before it is read."""
        length, number = HEAD.unpack(await self._reader.readexactly(HEAD.size))
        first = await self._reader.readexactly(1) if 0 < length <= MAX_CONTROL_BYTES else b""
        if not first or length > self.share.longest(CONTROL.kinds.get(first[0], object)):
            raise RemoteProtocolError(f"a frame of {length} bytes")
        with self.share.holding(length):
            message = CONTROL.decode(first + await self._reader.readexactly(length - 1))
        return number, message, length + decoded_bytes(message)

    async def _take(self, handler: Handler, number: int, message: Any, size: int) -> None:
        channel = self._channels.get(number)
        if isinstance(message, Cancel):
            if channel is not None:
                channel.hang_up()
        elif channel is not None:
            await channel.put(message, size)
        elif not isinstance(message, TYPED):  # else the end of its request was under way already
            if len(self._channels) >= MAX_REQUESTS:
                raise RemoteProtocolError("too many requests at once")
            with self.share.holding(size):
                count = 1 / READS_IN_ONE if isinstance(message, READS) else 1
                await self.share.wait_turn(count + size // CHUNK)  # a long request takes as long to decode as many
            channel = self._channels[number] = Channel(number, self, message, size)
            channel.task = asyncio.create_task(_answer(handler, message, channel))
            channel.task.add_done_callback(partial(self._answered, channel))

    def _answered(self, channel: Channel, task: asyncio.Task[None]) -> None:
        """Forget a request; log an unexpected error, and tell the front end that waits for the answer."""
        del self._channels[channel.number]
        channel.end()
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("a request failed", exc_info=error)
            channel.write(Failed("OmError", f"The engine failed: {origin(error)}.", REPORT_BUG, BUG))


async def _answer(handler: Handler, message: Any, channel: Channel) -> None:
    try:
        try:
            if channel.share.limited and channel.share.requests > OPEN_REQUESTS:
                raise Refused(f"You have {OPEN_REQUESTS} requests open at this engine.", "End some, and try again.")
            await handler(message, channel)
            await channel.send(Done())
        except OmError as error:
            await channel.send(
                Failed(type(error).__name__, error.text, error.hint, error.code, error.missing, error.node)
            )
    except ConnectionError:
        if not channel.closed:  # it is another connection's, and the front end still waits
            raise
