"""The client that speaks to an engine over its control socket, of this machine or through ssh."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from omcore import errors
from omcore.client.api import Client
from omcore.common import bulk
from omcore.errors import EngineUnreachable, OmError, ProtocolError, Refused, UsageError
from omcore.protocol import requests
from omcore.protocol.frames import BULK
from omcore.runtime.control_socket import frame, peer_pid, read_frame
from omcore.types import ClusterView, JobId, RunSpec, replace
from omcore.types.queue import LONGEST_COMMAND

if TYPE_CHECKING:
    from omcore.common.ssh import Session


def error_of(failed: requests.Failed) -> OmError:
    """Convert the engine's `Failed` reply to an exception."""
    kind = getattr(errors, failed.kind, OmError)
    if not (isinstance(kind, type) and issubclass(kind, OmError)):
        kind = OmError
    error = kind(failed.text, failed.hint, code=failed.code or "", missing=failed.missing)
    error.node = failed.node
    return error


class Stream:
    """The engine's replies to one request.  The caller may send more frames, as an attached terminal does."""

    def __init__(self, client: SocketClient, number: int) -> None:
        self._client = client
        self._number = number
        self.inbox: asyncio.Queue[Any] = asyncio.Queue(64)
        self._failure: requests.Failed | None = None  # follows the replies in the inbox

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        item = self._failure if self._failure and self.inbox.empty() else await self.inbox.get()
        if isinstance(item, requests.Done):
            self._client.forget(self._number)
            raise StopAsyncIteration
        if isinstance(item, requests.Failed):
            self._client.forget(self._number)
            raise error_of(item)
        return item

    def _fail(self, failure: requests.Failed) -> None:
        """End the stream with an error, after the replies that have already arrived."""
        if self.inbox.full():
            self._failure = failure
        else:
            self.inbox.put_nowait(failure)

    def send(self, message: object) -> None:
        """Send the engine another message, such as terminal input, as part of this request."""
        self._client.write(self._number, message)

    async def drain(self) -> None:
        """Wait until the connection's write buffer has drained."""
        await self._client.drain()

    def cancel(self) -> None:
        """Cancel the request, unless it has already finished."""
        if self._client.forget(self._number):
            self._client.write(self._number, requests.Cancel())


class SocketClient(Client):
    """A `Client` over the engine's control socket."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        session: Session | None = None,
        looking: bool = False,
    ) -> None:
        self._reader = reader
        self._writer = writer
        if sock := writer.get_extra_info("socket"):
            bulk.make_room(sock.fileno(), BULK)
        self._session = session
        self._looking = looking  # allow read-only requests only
        self._streams: dict[int, Stream] = {}
        self._next = 1
        self._gone = False
        self.other_version = ""  # a warning, if the engine's version differs from ours
        self.outdated: Refused | None = None  # why the engine gets no new work, if its release is older than ours
        self._task = asyncio.create_task(self._read())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def _read(self) -> None:
        try:
            while True:
                number, message = await read_frame(self._reader)
                if self.other_version and isinstance(message, ClusterView):
                    message = replace(message, warnings=(*message.warnings, self.other_version))
                stream = self._streams.get(number)
                if stream is not None:
                    await stream.inbox.put(message)
        except asyncio.IncompleteReadError, ConnectionError, ProtocolError:
            pass
        finally:
            self._gone = True
            gone = _GONE if self._session is None else _cut(self._session.host)
            if self.other_version:  # it hangs up on a request that it does not know
                gone = replace(gone, text="The engine hung up.", hint=self.other_version)
            for stream in self._streams.values():
                stream._fail(gone)

    def write(self, number: int, message: object) -> None:
        """Queue a message for the engine, tagged with the number of its request."""
        if not self._gone:
            self._writer.write(frame(number, message))

    async def drain(self) -> None:
        """Wait while the engine is slow to read."""
        with contextlib.suppress(ConnectionError):
            await self._writer.drain()

    def forget(self, number: int) -> bool:
        """Discard queued and future replies to a request, so that they block no other; False if already done."""
        stream = self._streams.pop(number, None)
        while stream is not None and not stream.inbox.empty():
            stream.inbox.get_nowait()
        return stream is not None

    def open(self, message: object) -> Stream:
        """Send a request and return the stream of its replies; raises `EngineUnreachable` if the engine is gone."""
        if self._looking and type(message) not in requests.LOOKING:
            raise Refused("This omview is read-only.", "It was started with --look.")
        if self.outdated and (type(message) in requests.NEW_WORK or requests.chooses_files(message)):
            raise Refused(self.outdated.text, self.outdated.hint, code=self.outdated.code)
        if self._gone:
            raise EngineUnreachable("The engine does not answer.", "omview serve --daemon")
        number, self._next = self._next, self._next + 1
        stream = self._streams[number] = Stream(self, number)
        self.write(number, message)
        return stream

    async def _items[T](self, message: object, kind: type[T]) -> AsyncIterator[T]:
        stream = self.open(message)
        try:
            async for item in stream:
                if isinstance(item, kind):
                    yield item
        finally:
            stream.cancel()

    def run(self, spec: RunSpec) -> Stream:
        """Start a job.  The stream yields `Attached`, then the job's terminal traffic unless `spec.detach` is set."""
        return self.open(requests.Run(spec))

    async def submit(
        self,
        spec: RunSpec,
        commands: Iterable[str],
        retries: int = 0,
        at_once: int = 0,
        *,
        shell_command: tuple[str, ...] = (),
        max_fails: int = 0,
        source: str = "",
        foreground: bool = False,
    ) -> requests.Attached:
        """Queue shell commands as one list; answers when all are on the disk.  After an error none of them runs."""
        stream = self.open(
            requests.SubmitList(
                spec, retries, at_once, shell_command, max_fails=max_fails, source=source, foreground=foreground
            )
        )
        pieces = _pieces(commands)
        try:
            while not isinstance(item := await anext(stream), requests.Attached):
                stream.send(requests.Piece(next(pieces, b"")))
            return item
        finally:
            stream.cancel()

    def attach(self, request: requests.Attach) -> Stream:
        """Connect a terminal to a job."""
        return self.open(request)

    def logs(self, job: JobId, follow: bool = False, last_bytes: int = 0) -> Stream:
        """Stream a job's saved output as `Output` items.  What precedes the `last_bytes` may be left out."""
        return self.open(requests.AskLogs(job, follow, last_bytes))

    def peer_pid(self) -> int:
        """Return the engine's process ID."""
        return peer_pid(self._writer.get_extra_info("socket"))

    async def close(self) -> None:
        """Close the connection; the engine and its jobs keep running."""
        self._task.cancel()
        self._writer.close()
        with contextlib.suppress(asyncio.CancelledError, ConnectionError):
            await self._task
        if self._session is not None:
            await self._session.close()


def _pieces(commands: Iterable[str]) -> Iterator[bytes]:
    piece = bytearray()
    for number, command in enumerate(commands, 1):
        try:
            data = command.encode()
        except UnicodeEncodeError:
            raise UsageError(f"Command {number} is not UTF-8. Nothing was queued.", "Put it into a script.") from None
        if len(data) > LONGEST_COMMAND:
            raise UsageError(f"Command {number} is longer than 128 KiB. Nothing was queued.", "Put it into a script.")
        if not data or b"\0" in data:
            raise UsageError(f"Command {number} is empty, or has a NUL byte. Nothing was queued.", "Remove it.")
        piece += b"\0" + data
        if len(piece) > LONGEST_COMMAND:
            yield bytes(piece[1:])
            piece.clear()
    yield bytes(piece[1:])


_GONE = requests.Failed("EngineUnreachable", "The engine went away.", "Start it again: omview serve --daemon")


def _cut(host: str) -> requests.Failed:
    return requests.Failed(
        "EngineUnreachable", f"The connection to {host} was lost.", "The engine and its jobs keep running there."
    )
