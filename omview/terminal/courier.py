"""Serves the pipes that replace the caller's descriptors above 2 in a job (see `omcore.protocol.pieces`).

Input is only peeked at (pread, tee), and taken out of the caller's file or pipe once the job has read it.  What the job
leaves stays for the next reader, as in a shell.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import stat
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from omcore.client import SocketClient, Stream
from omcore.errors import EngineUnreachable, OmError
from omcore.host.linux import syscalls
from omcore.protocol import pieces, requests
from omcore.types import Descriptor, JobId
from omview.terminal.delivery import Delivery
from omview.terminal.writer import Writer

RECONNECT_S = 0.5
USUAL_PIPE = 64 * 1024

Connect = Callable[[], Awaitable[SocketClient]]


class Sink:
    """An inherited descriptor that receives jobs' output.  Writes of several jobs are never interleaved."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._writer: Writer | None = None
        self._waiting: deque[asyncio.Future[OSError | None]] = deque()

    async def write(self, data: bytes) -> OSError | None:
        """Write all of `data`; return the error, if there is one."""
        self._writer = self._writer or Writer(Delivery("", self._fd, None, None), self._wrote)
        done: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
        self._waiting.append(done)
        self._writer.put(0, data)
        return await asyncio.shield(done)

    def _wrote(self, _size: int, error: OSError | None) -> None:
        self._waiting.popleft().set_result(error)


class Source:
    """A file or pipe that jobs read from.  `tokens`: it is make's jobserver, which others read at the same time."""

    def __init__(self, fd: int, tokens: bool) -> None:
        self._fd = fd
        self._tokens = tokens
        self._is_file = stat.S_ISREG(os.fstat(fd).st_mode)

    async def peek(self) -> bytes:
        """Return the next bytes without taking them; b"" at the end.  Raises OSError."""
        if self._is_file:
            return os.pread(self._fd, pieces.MOST_DATA, os.lseek(self._fd, 0, os.SEEK_CUR))
        while True:
            with contextlib.suppress(BlockingIOError):
                return through_pipe(self._fd, syscalls.tee, 1 if self._tokens else pieces.MOST_DATA)
            await readable(self._fd)

    async def take(self, count: int) -> None:
        """Consume `count` bytes that the job has read. If another process took a jobserver token, wait for the next."""
        if self._is_file:
            os.lseek(self._fd, count, os.SEEK_CUR)
            return
        if count >= USUAL_PIPE // 2:
            widen(self._fd)
        while count:
            try:
                count -= len(through_pipe(self._fd, splice, count)) or count
            except BlockingIOError:
                if not self._tokens:
                    return
                await readable(self._fd)


def through_pipe(pipe: int, call: Callable[[int, int, int], int], most: int) -> bytes:
    """Read with tee or splice, which can be non-blocking without changing flags that the caller shares."""
    reader, writer = os.pipe()
    try:
        if fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ) > USUAL_PIPE:
            widen(writer)
        count = call(pipe, writer, most)
        return os.read(reader, count) if count else b""
    finally:
        os.close(reader)
        os.close(writer)


async def readable(pipe: int) -> None:
    """Wait until a pipe or socket has data, or has ended."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    fd = os.dup(pipe)  # the loop takes one waiter for each number
    loop.add_reader(fd, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(fd)
        os.close(fd)


def widen(pipe: int, size: int = pieces.MOST_DATA) -> None:
    """Enlarge a pipe to `size` bytes, because each read of it costs a round trip to the job's node."""
    with contextlib.suppress(OSError):
        if fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ) < size:
            fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, size)


def splice(source: int, target: int, most: int) -> int:
    """Move bytes between two pipes without blocking."""
    return os.splice(source, target, most, flags=os.SPLICE_F_NONBLOCK)


class Courier:
    """Serves the caller's descriptors to jobs.  With `many`, several jobs share them and none may close one."""

    def __init__(
        self, descriptors: Sequence[Descriptor], connect: Connect, say: Callable[[str], None], many: bool = False
    ) -> None:
        self.ends: dict[int, Sink | Source] = {}
        self._aliases = {one.number: one.same_as for one in descriptors if one.kind == "same"}
        for one in descriptors:
            if one.kind in ("in", "out"):
                self.ends[one.number] = Source(one.number, one.tokens) if one.kind == "in" else Sink(one.number)
        self.say = say
        self._connect = connect
        self._many = many

    def begin(self, client: SocketClient, job: requests.Attached) -> DescriptorSession | None:
        """Serve the descriptors of a job over this connection, and over new ones if the engine is restarted."""
        return DescriptorSession(self, client, self._connect, job.job) if self.ends else None

    def release(self, fd: int) -> None:
        """Close our copy of a descriptor that the job has closed, so that the process at its other end notices."""
        if not self._many:
            null = os.open(os.devnull, os.O_RDWR)
            for number in (fd, *(alias for alias, same in self._aliases.items() if same == fd)):
                try:
                    os.dup2(null, number)
                except OSError:  # RLIMIT_NOFILE was lowered below this number after it was opened
                    os.close(number)
            os.close(null)


class DescriptorSession:
    """Serves the caller's descriptors to one job; `failed` is set if input or output was lost."""

    def __init__(self, courier: Courier, client: SocketClient, connect: Connect, job: JobId) -> None:
        self.failed = False
        self._courier = courier
        self._stream: Stream | None = None
        self._offsets = dict.fromkeys(courier.ends, 0)
        self._offered = dict.fromkeys(courier.ends, 0)
        self._closed: set[int] = set()
        self._working: dict[int, asyncio.Task[None]] = {}
        self._peeking: set[int] = set()
        self._task = asyncio.create_task(self._serve(client, connect, job))

    async def wait(self) -> None:
        """Return when the job has ended."""
        await self._task

    def cancel(self) -> None:
        """Stop serving the job's descriptors."""
        self._task.cancel()

    async def _serve(self, first: SocketClient, connect: Connect, job: JobId) -> None:
        try:
            if await self._follow(first, job):
                return
            while True:
                await asyncio.sleep(RECONNECT_S)
                with contextlib.suppress(OmError):
                    async with await connect() as client:
                        if await self._follow(client, job):
                            return
        finally:
            for task in self._working.values():
                task.cancel()

    async def _follow(self, client: SocketClient, job: JobId) -> bool:
        """Handle the job's I/O messages for its descriptors. False if the engine went away before the job ended."""
        try:
            self._stream = client.open(requests.ServeDescriptors(job))
            async for item in self._stream:
                if isinstance(item, requests.Piece) and (piece := pieces.unpack(item.data)):
                    self._heard(*piece)
        except EngineUnreachable:
            return False
        except OmError as error:
            self._fail(f"its descriptors above 2 cannot be served: {error.text}")
        finally:
            if self._stream is not None:
                self._stream.cancel()
            self._stream = None
        return True

    def _heard(self, fd: int, offset: int, flag: int, data: bytes) -> None:
        end = self._courier.ends.get(fd)
        if end is None:
            return
        if flag == pieces.LOST:
            self._answer(fd, pieces.LOST)
            return
        if fd in self._working and not self._working[fd].done():
            if fd not in self._peeking or (flag == pieces.MORE and offset <= self._offsets[fd]):
                return  # it will be resent if it is new
            self._working[fd].cancel()
        work = self._write(fd, end, offset, flag, data) if isinstance(end, Sink) else self._read(fd, end, offset, flag)
        self._peeking.discard(fd)
        self._working[fd] = asyncio.create_task(work)

    async def _write(self, fd: int, sink: Sink, offset: int, flag: int, data: bytes) -> None:
        known = self._offsets[fd] - offset
        if fd not in self._closed and 0 <= known <= len(data):
            error = await sink.write(data[known:]) if known < len(data) else None
            self._offsets[fd] = offset + len(data)
            if error is not None and not isinstance(error, BrokenPipeError):
                self._fail(f"its output to descriptor {fd} cannot be written: {error.strerror}")
            if error is not None or flag == pieces.END:
                self._close(fd)
        self._answer(fd, pieces.END if fd in self._closed else pieces.MORE)

    async def _read(self, fd: int, source: Source, offset: int, flag: int) -> None:
        data = b""
        try:
            if fd not in self._closed and self._offsets[fd] < offset <= self._offered[fd]:
                await source.take(offset - self._offsets[fd])
                self._offsets[fd] = offset
            if fd not in self._closed and flag == pieces.MORE and offset == self._offsets[fd]:
                self._peeking.add(fd)
                data = await source.peek()
                self._offered[fd] = max(self._offered[fd], offset + len(data))
                if not data:
                    self._closed.add(fd)
        except OSError as error:
            self._fail(f"its input from descriptor {fd} cannot be read: {error.strerror}")
            self._closed.add(fd)
        self._answer(fd, pieces.END if fd in self._closed else pieces.MORE, data)

    def _close(self, fd: int) -> None:
        self._closed.add(fd)
        self._courier.release(fd)

    def _answer(self, fd: int, flag: int, data: bytes = b"") -> None:
        if self._stream is not None:
            self._stream.send(requests.Piece(pieces.pack(fd, self._offsets[fd], flag, data)))

    def _fail(self, text: str) -> None:
        self.failed = True
        self._courier.say(text)


def serve_in_background(descriptors: tuple[Descriptor, ...], connect: Connect, job: requests.Attached) -> None:
    """Leave a process behind that serves the descriptors of a detached job until that ends."""
    served = {one.number for one in descriptors if one.kind in ("in", "out")}
    if not served or os.fork():
        return

    async def serve() -> None:
        if serving := Courier(descriptors, connect, lambda _text: None).begin(await connect(), job):
            await serving.wait()

    try:
        os.setsid()
        os.chdir("/")
        null = os.open(os.devnull, os.O_RDWR)
        for fd in set(map(int, os.listdir("/proc/self/fd"))) - served:
            with contextlib.suppress(OSError):
                if os.get_inheritable(fd):
                    os.dup2(null, fd)
        asyncio.run(serve())
    finally:
        os._exit(0)
