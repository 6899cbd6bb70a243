"""The server for deputies: attaches each to its job's terminal, using the deputies' own frame format.

Only the process that was recorded when its program was adopted may connect, and the
kernel identifies it.  The deputy of a part comes through a tunnel, and the runner of its job vouches for it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import socket
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from omcore.adoption import deputy_frames as wire
from omcore.adoption.deputy_registry import DeputyRegistry
from omcore.common.text import clean
from omcore.errors import RemoteProtocolError
from omcore.jobs.attach import Attach, hides_hang_up
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.moves.parts import lost_parts
from omcore.moves.parts.deputy_watch import DeputyWatch
from omcore.moves.parts.tunnel import Tunnels
from omcore.protocol import frames, pieces, requests
from omcore.protocol.frames import STREAMS
from omcore.protocol.messages import MOST_PARTS, DeputyBytes
from omcore.protocol.messages.terminal import PartStop
from omcore.runtime.control_socket import bind_socket, peer_pid
from omcore.types import JobId, NodeId

log = logging.getLogger(__name__)

MAX_DEPUTIES = 512
SPARE_CONNECTIONS = 8  # of a job: for deputies whose parts this home does not know
SPARE_OF_USER = 64  # for all jobs of one user together
GREET_S = 10.0
READ = 65536
MOST_UNSENT = 1 << 20
_SIGNAL_TAKEN = object()


class DeputyServer:
    """Listens for deputies as long as the engine lives."""

    def __init__(self, jobs: Jobs, deputies: DeputyRegistry, watch: DeputyWatch, attach: Attach) -> None:
        self._jobs = jobs
        self._deputies = deputies
        self._attach = attach
        self._path: Path = deputies.socket
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()
        self._watch = watch
        self.tunnels = Tunnels(jobs.context, to_home=False)

    async def start(self) -> None:
        """Bind the deputies' socket; the engine's lock guarantees that it is not in use."""
        sock = bind_socket(self._path, self._jobs.permissions.system)  # deputies run as their users
        self._server = await asyncio.start_unix_server(self._serve, sock=sock)

    def tunnelled(self, sender: NodeId, piece: DeputyBytes) -> None:
        """Handle tunnelled data from a part's deputy.  Only the job's runner may open a tunnel."""
        whole = self._jobs.homes.get(piece.job)
        new = piece.number == 0 and not piece.last and (sender, piece.line) not in self.tunnels.open
        if new and whole is not None and whole.runner == sender and self._has_room(whole):
            ours, theirs = socket.socketpair()
            self.tunnels.add(theirs, sender, whole.id, piece.line, whole.meta.uid)
            self._jobs.context.spawn(self._serve_part(ours, whole.id))
        self.tunnels.received(sender, piece)

    def _has_room(self, whole: HomeJob) -> bool:
        """Return whether a job may open another deputy tunnel.  Each part gets two: a dead engine's may linger."""
        uid, homes = whole.meta.uid, self._jobs.homes.values()
        parts = sum(bool(home.meta.part_of and home.meta.uid == uid and home.terminal.awaited) for home in homes)
        spare = sum(end.user == uid for end in self.tunnels.open.values()) - parts
        if self._jobs.permissions.system and spare >= SPARE_OF_USER:
            return False
        most = min(2 * len(self._jobs.parts_of(whole.id)) + SPARE_CONNECTIONS, MOST_PARTS)
        return sum(end.peer == whole.runner for end in self.tunnels.of(whole.id)) < most

    async def close(self) -> None:
        """Close all connections; deputies wait for the next engine."""
        self.tunnels.close()
        if self._server:
            self._server.close()
            self._path.unlink(missing_ok=True)
        for writer in tuple(self._writers):
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        stranger = self._deputies.job_of(peer_pid(writer.get_extra_info("socket"))) is None
        closed = self._server is None or not self._server.is_serving()
        if stranger or closed or len(self._writers) >= MAX_DEPUTIES:  # a deputy that is too early retries
            writer.close()
            return
        self._writers.add(writer)
        try:
            with _serving(writer):
                line = _AdoptedConnection(reader, writer)
                job, offsets = await line.greeting()
                home = self._jobs.homes.get(job)
                if home is not None and self._deputies.job_of(line.pid) == job:
                    line.home, line.muted = home, lambda: self._deputies.stopped_itself(job)
                    dismissing = asyncio.create_task(self._dismiss_at_root_end(home, line))
                    try:
                        with home.streams.descriptors.served_by(line.write_piece) as line.to_runner:
                            await self._relay(home, line, offsets)
                    finally:
                        dismissing.cancel()
        finally:
            self._writers.discard(writer)

    async def _dismiss_at_root_end(self, home: HomeJob, line: _DeputyConnection) -> None:
        """End a deputy as its program has ended, while the job goes on with what that has left running."""
        news = asyncio.Event()
        home.streams.on_family.add(news.set)
        try:
            while (end := home.streams.family.root_end) is None:
                await news.wait()
                news.clear()
        finally:
            home.streams.on_family.discard(news.set)
        while any(line.written[name] < offset for name, offset in zip(STREAMS, end.printed, strict=True)):
            await line.wrote.wait()
            line.wrote.clear()
        line.write(requests.JobEnded(end.status, ""))

    async def _serve_part(self, sock: socket.socket, whole: JobId) -> None:
        """Serve the deputy of a part.  It runs inside `whole`, the job that the part has left, on any node."""
        reader, writer = await asyncio.open_unix_connection(sock=sock)
        with _serving(writer):
            line = _PartConnection(reader, writer)
            job, offsets = await line.greeting()
            if home := self._jobs.part_known_as(whole, job):
                line.home, line.watch, line.on_end = home, self._watch, lambda: self._name_killed(home)
                line.ends_job = lambda: lost_parts.settle(self._jobs, home)
                line.tell_family()
                home.streams.on_family.add(line.tell_family)
                self._watch.stoppers.add((home.id, line.stop))
                try:
                    await self._relay(home, line, offsets)
                finally:
                    home.streams.on_family.discard(line.tell_family)
                    self._watch.stoppers.discard((home.id, line.stop))
            elif self._jobs.is_stored(job):
                return
            else:  # its part had another home, which is gone: the parent must not wait for ever
                lost_parts.end_job(self._jobs, whole, "one of its parts has stayed with its former home")
            while True:  # the deputy hangs up when it has read all
                await line.next()
        self._watch.ask_soon(whole)

    def _name_killed(self, part: HomeJob) -> None:
        """Tell the user which processes an ended part has taken with it."""
        if names := clean(part.streams.family.killed, 200):
            whole = self._jobs.ancestry(part)[-1]
            text = f"{part.meta.name} has ended away from its job, so what it left running was killed: {names}"
            self._jobs.context.cluster.event("error", whole.meta.name, text)
            whole.terminal.tell(requests.Notice(f"{text}. To prevent that, run the job with --together."))

    async def _relay(self, home: HomeJob, line: _DeputyConnection, offsets: tuple[int, int, int]) -> None:
        line.write(requests.Attached(home.id, home.terminal.next_typed, home.meta.tty, home.meta.name))
        seated = asyncio.create_task(self._attach.sit(home, line, offsets, 0))
        hearing = asyncio.create_task(line.hear())
        try:
            await asyncio.wait({hearing, seated}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in (hearing, seated):
                task.cancel()
            results = await asyncio.gather(hearing, seated, return_exceptions=True)
        for result in results:
            if isinstance(result, Exception):
                raise result


@contextlib.contextmanager
def _serving(writer: asyncio.StreamWriter) -> Iterator[None]:
    """Close a deputy's connection when the block ends, for whatever reason."""
    try:
        yield
    except ConnectionError, TimeoutError, asyncio.CancelledError:
        pass
    except (RemoteProtocolError, ValueError, KeyError, TypeError, IndexError, struct.error) as error:
        log.warning("deputy nonsense error=%s", error)
    finally:
        writer.close()


class _DeputyConnection:
    """A deputy's connection, with the interface of `control_socket.Channel` that a job's terminal expects."""

    home: HomeJob

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._splitter = frames.Splitter()
        self._ready: list[tuple[int, bytes]] = []
        self._inbox: asyncio.Queue[Any] = asyncio.Queue(256)
        self.written = dict.fromkeys(STREAMS, 0)  # how much of each stream the deputy has passed on
        self.wrote = asyncio.Event()

    @property
    def pid(self) -> int:
        """The deputy's PID."""
        return peer_pid(self._writer.get_extra_info("socket"))

    async def next(self) -> tuple[int, bytes]:
        """Return the deputy's next frame; raises ConnectionError at EOF."""
        while not self._ready:
            data = await self._reader.read(READ)
            if not data:
                raise ConnectionResetError("the deputy hung up")
            self._ready = list(self._splitter.feed(data))
        return self._ready.pop(0)

    async def greeting(self) -> tuple[JobId, tuple[int, int, int]]:
        """Return the job that the deputy stands for, and how much of its output it has."""
        async with asyncio.timeout(GREET_S):
            kind, payload = await self.next()
        if kind != wire.K_HELLO or not valid_job_id((hello := frames.unpack(payload))["job"]):
            raise RemoteProtocolError("no greeting")
        out, err, tty = map(int, hello["offsets"])
        self.written = {name: max(0, offset) for name, offset in zip(STREAMS, (out, err, tty), strict=True)}
        return JobId(hello["job"]), (out, err, tty)

    async def hear(self) -> None:
        """Queue the deputy's messages for `receive`."""
        while True:
            kind, payload = await self.next()
            await self._heard(kind, payload)

    async def _heard(self, kind: int, payload: bytes) -> None:
        if kind != wire.K_SIGNALLED:
            await self._inbox.put(_request(kind, payload))
            return
        number, signum = frames.SIGNAL.unpack(payload)  # numbered, because it comes again on a new connection
        if number != self.home.deputy_signals and frames.is_signal(signum):
            self.home.deputy_signals = number
            await self._pass_on(signum)
        await self._confirm_signal()

    async def _pass_on(self, signum: int) -> None:
        await self._inbox.put(requests.SendSignal(signum & ~frames.ALONE, alone=bool(signum & frames.ALONE)))

    async def _confirm_signal(self) -> None:
        await self._inbox.put(_SIGNAL_TAKEN)

    async def receive(self) -> Any:
        """Return the deputy's next message."""
        while (message := await self._inbox.get()) is _SIGNAL_TAKEN:  # so the message before it has been handled
            self._writer.write(frames.frame(wire.K_SIGNAL_TAKEN))
            await self._writer.drain()
        if isinstance(message, requests.Consumed):
            self.written[message.stream] = message.offset
            self.wrote.set()
        return message

    def write(self, message: object) -> None:
        """Queue a message without waiting."""
        if self._writer.is_closing():
            return
        self._writer.write(_encode(message))
        if isinstance(message, requests.InputState) and message.typed >= 0:
            self._writer.write(frames.frame(wire.K_WANTED, frames.WANTED.pack(message.typed, message.wanted)))

    async def send(self, message: object) -> None:
        """Send a message."""
        self.write(message)
        with contextlib.suppress(ConnectionError):
            await self._writer.drain()


class _AdoptedConnection(_DeputyConnection):
    """The connection of an adopted program's deputy."""

    muted: Callable[[], bool]  # if True, omit stop reports: the deputy stopped first
    to_runner: Callable[[bytes], None]

    def write(self, message: object) -> None:
        is_stop = isinstance(message, requests.Stopped)
        if not (is_stop and (self.muted() or signal.SIGCONT in self.home.terminal.signals_after(0))):
            super().write(message)

    def write_piece(self, piece: bytes) -> None:
        """Queue a piece.  It is dropped if the deputy lags, and the job's shim sends it again."""
        has_room = not self._writer.is_closing() and self._writer.transport.get_write_buffer_size() < MOST_UNSENT
        if has_room and pieces.unpack(piece):
            self._writer.write(frames.frame(wire.K_PIECE, piece))

    async def _heard(self, kind: int, payload: bytes) -> None:
        if kind == wire.K_WINDOW:  # at once, as the keys that follow it
            self.home.streams.resize(*frames.SIZE.unpack(payload))
        elif kind != wire.K_PIECE:
            await super()._heard(kind, payload)
        elif piece := pieces.unpack(payload):
            fd, _, flag, _ = piece
            if (fd, flag) != (pieces.KEYS, pieces.LOST) or not await hides_hang_up(self.home):
                self.to_runner(payload)


class _PartConnection(_DeputyConnection):
    """The connection of a part's deputy.  It breaks with every move of the job."""

    watch: DeputyWatch
    on_end: Callable[[], None] | None = None  # called before the deputy learns of its part's end
    ends_job: Callable[[], bool] = staticmethod(lambda: False)  # whether that end is the end of the whole job

    def tell_family(self) -> None:
        """Tell the deputy whether its part has had a child, and which signals it has sent to its parent."""
        family = self.home.streams.family
        if (family.forked or family.count) and not self._writer.is_closing():
            head = wire.FAMILY.pack(family.count % (1 << 63), family.forked)
            self._writer.write(frames.frame(wire.K_FAMILY, head, family.signals[-frames.PARENT_SIGNALS :]))
        self.watch.family_changed(self.home)

    def stop(self, stop: PartStop) -> None:
        """Ask the deputy to stop as its part has."""
        with contextlib.suppress(struct.error):  # the numbers come from another node
            if not self._writer.is_closing():
                self._writer.write(frames.frame(wire.K_OWN_STOP, wire.OWN_STOP.pack(*stop.printed, stop.signum)))

    @property
    def pid(self) -> int:
        return 0

    async def _pass_on(self, signum: int) -> None:
        if self.home.end is None:
            self.watch.pass_on(self.home, signum)

    async def _confirm_signal(self) -> None:
        self._writer.write(frames.frame(wire.K_SIGNAL_TAKEN))
        await self._writer.drain()

    def write(self, message: object) -> None:
        if self._writer.is_closing() or message == requests.Stopped(signal.SIGSTOP):  # `DeputyWatch` handles that
            return
        if isinstance(message, requests.JobEnded) and self.ends_job():
            return  # its parent must not continue without it
        if isinstance(message, requests.JobEnded) and message.text:  # to its parent it was killed
            message = requests.JobEnded(None, "")
        if isinstance(message, requests.JobEnded) and self.on_end:
            self.on_end()
        super().write(message)
        if isinstance(message, requests.InputState) and max(message.closed) >= 0:
            self._writer.write(frames.frame(wire.K_CLOSED, wire.CLOSED.pack(*message.closed)))


def _request(kind: int, payload: bytes) -> object:
    """Convert a deputy's frame to a request; raises ValueError or KeyError if it is invalid."""
    if kind == wire.K_TYPED:
        (offset,) = frames.IN.unpack_from(payload)
        return requests.Input(offset, payload[frames.IN.size :])
    if kind == wire.K_TYPED_EOF:
        (offset,) = frames.IN.unpack(payload)
        return requests.Input(offset, b"", True)
    if kind == wire.K_WROTE:
        number, offset = frames.OUT.unpack(payload)
        return requests.Consumed(STREAMS[number], offset)
    if kind == wire.K_WINDOW:
        return requests.Resize(*frames.SIZE.unpack(payload))
    if kind == wire.K_BROKEN:
        return requests.CloseOutput(STREAMS[payload[0]])
    raise ValueError(f"a frame of kind {kind}")


def _encode(message: object) -> bytes:
    """Encode a message from a job's terminal as a frame for its deputy."""
    match message:
        case requests.Attached():
            return frames.frame(wire.K_ATTACHED, frames.pack({"typed": message.typed}))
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
