"""The control socket, for real: who may serve it, who is served, and what a hostile face can do."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import socket
import struct
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from omcore.client import SocketClient, Stream, connect, connection
from omcore.client.socket import error_of
from omcore.errors import ConfigError, EngineUnreachable, NotMovable, NotTrusted, OmError, ProtocolError, Refused
from omcore.protocol import requests
from omcore.runtime import control_socket, user_shares
from omcore.runtime.control_socket import HEAD, Channel, ControlServer, frame, read_frame
from omcore.types import ClusterView, JobId, NodeId
from tests.support.waiting import until

pytestmark = pytest.mark.io

VIEW = ClusterView(NodeId("1" * 64), 1, "", "user", (), (), (), ())
JOB = JobId("a" * 32)


class Played:
    """A handler that does what the request's name suggests."""

    def __init__(self) -> None:
        self.cancelled = asyncio.Event()
        self.started = asyncio.Event()
        self.heard: list[Any] = []

    async def handle(self, message: Any, channel: Channel) -> None:
        match message:
            case requests.Follow(once=True):
                await channel.send(VIEW)
            case requests.Follow():
                self.started.set()
                try:
                    while True:
                        await channel.send(VIEW)
                        await asyncio.sleep(0)
                finally:
                    self.cancelled.set()
            case requests.Lock():
                raise NotMovable("It is locked.", "Unlock it.")
            case requests.Signal():
                raise ValueError("a bug")
            case requests.Attach():
                while not isinstance(item := await channel.receive(), requests.Resize):
                    self.heard.append(item)
            case _:
                pass


@pytest.fixture
def directory() -> Iterator[Path]:
    made = Path(tempfile.mkdtemp(prefix="omctl"))
    yield made
    shutil.rmtree(made)


@pytest.fixture
def played() -> Played:
    return Played()


@pytest.fixture
async def path(directory: Path, played: Played) -> AsyncIterator[Path]:
    server = ControlServer(directory / "engine.sock", played.handle)
    await server.start()
    yield directory / "engine.sock"
    await server.close()


@pytest.fixture
async def client(path: Path) -> AsyncIterator[SocketClient]:
    async with await connect(path) as made:
        yield made


async def closed(reader: asyncio.StreamReader) -> bool:
    """Whether the engine hangs up (a reset counts)."""
    try:
        async with asyncio.timeout(20):
            while await reader.read(65536):
                pass
    except ConnectionError:
        pass
    return True


async def filled(stream: Stream) -> None:
    """Wait until nothing more fits into a stream that nobody reads."""
    for _ in range(100_000):
        if stream.inbox.full():
            return
        await asyncio.sleep(0)
    raise AssertionError("it never filled")


# -- who serves and who is served


def test_only_its_owner_may_open_the_socket(path: Path) -> None:
    assert path.stat().st_mode & 0o777 == 0o600


async def test_a_second_engine_is_refused_and_the_first_goes_on(path: Path, client: SocketClient) -> None:
    with pytest.raises(ConfigError, match="already answers"):
        await ControlServer(path, Played().handle).start()
    assert await client.snapshot() == VIEW


async def test_a_socket_that_nobody_answers_on_is_replaced(directory: Path) -> None:
    path = directory / "engine.sock"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    with pytest.raises(EngineUnreachable):
        await connect(path)
    server = ControlServer(path, Played().handle)
    await server.start()
    async with await connect(path) as client:
        assert await client.snapshot() == VIEW
    await server.close()
    assert not path.exists()
    with pytest.raises(EngineUnreachable, match="No engine"):
        await connect(path)


@pytest.mark.skipif(os.getuid() != 0, reason="needs another uid")
async def test_a_path_squatted_by_another_user_is_refused(directory: Path) -> None:
    """Attack case 32: the kernel says who bound it."""
    os.chmod(directory, 0o777)
    path = directory / "engine.sock"
    ready, told = os.pipe()
    child = os.fork()
    if not child:  # pragma: no cover
        os.setgid(65534)
        os.setuid(65534)
        squatter = socket.socket(socket.AF_UNIX)
        squatter.bind(str(path))
        squatter.listen()
        os.write(told, b".")
        signal.pause()
    try:
        assert await asyncio.to_thread(os.read, ready, 1) == b"."
        with pytest.raises(NotTrusted, match="served by uid 65534"):
            await connect(path)
    finally:
        os.kill(child, signal.SIGKILL)
        await asyncio.to_thread(os.waitpid, child, 0)
        os.close(ready)
        os.close(told)


@pytest.mark.parametrize(("mine", "theirs", "served"), [(1000, 1000, True), (1000, 0, True), (1000, 1001, False)])
async def test_the_engine_serves_its_user_and_root(
    directory: Path, played: Played, monkeypatch: pytest.MonkeyPatch, mine: int, theirs: int, served: bool
) -> None:
    monkeypatch.setattr(os, "getuid", lambda: mine)
    monkeypatch.setattr(control_socket, "peer_uid", lambda sock: theirs)
    monkeypatch.setattr(connection, "peer_uid", lambda sock: mine)
    server = ControlServer(directory / "engine.sock", played.handle)
    await server.start()
    if served:
        await (await connect(directory / "engine.sock")).close()
    else:
        with pytest.raises(EngineUnreachable, match="hung up"):
            await connect(directory / "engine.sock")
    await server.close()


async def test_an_engine_of_all_users_serves_each_of_them_up_to_his_share(
    directory: Path, played: Played, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One who opens all that he may takes nothing from the others, and nothing from root."""
    path, theirs = directory / "engine.sock", [0]
    monkeypatch.setattr(control_socket, "USER_CONNECTIONS", 2)
    monkeypatch.setattr(control_socket, "peer_uid", lambda sock: theirs[0])
    monkeypatch.setattr(connection, "peer_uid", lambda sock: 0)
    server = ControlServer(path, played.handle, everybody=True)
    await server.start()
    assert os.stat(path).st_mode & 0o777 == 0o666
    faces: list[SocketClient] = []
    for theirs[0] in (2001, 2001, 2002, 0):
        faces.append(await connect(path))
    theirs[0] = 2001
    with pytest.raises(EngineUnreachable, match="hung up"):
        await connect(path)
    await faces.pop(0).close()
    async with asyncio.timeout(10):
        while len(faces) < 4:  # until the engine has heard that the first one is gone
            with contextlib.suppress(EngineUnreachable):
                faces.append(await connect(path))
    for face in faces:
        await face.close()
    await server.close()


def test_a_user_who_asks_too_fast_waits() -> None:
    bucket = user_shares.Bucket(most=10, per_s=2)
    assert [bucket.take(100.0) for _ in range(10)] == [0.0] * 10
    assert [bucket.take(100.0) for _ in range(2)] == [0.5, 1.0]
    assert bucket.take(101.0) == pytest.approx(0.5)
    assert [bucket.take(1000.0) for _ in range(11)] == [0.0] * 10 + [0.5]


@pytest.mark.parametrize(("version", "is_older"), [("0.0.9+abc", True), ("99.0.0+abc", False)])
async def test_an_engine_of_another_release_is_named_and_an_older_one_gets_no_new_work(
    path: Path, monkeypatch: pytest.MonkeyPatch, version: str, is_older: bool
) -> None:
    monkeypatch.setattr("omcore.runtime.control_socket.FULL_VERSION", version)
    async with await connect(path) as client:
        (warning,) = (await client.snapshot()).warnings
        assert version in warning
        with pytest.raises(Refused, match="still runs") if is_older else contextlib.nullcontext():
            client.open(requests.Migrate(JOB, "birch"))
        assert warning.endswith("omview serve --restart")


async def test_what_is_no_engine_is_refused(directory: Path) -> None:
    async def garbage(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await writer.drain()
        writer.close()

    server = await asyncio.start_unix_server(garbage, str(directory / "engine.sock"))
    with pytest.raises(ProtocolError):
        await connect(directory / "engine.sock")
    server.close()


# -- requests


async def test_errors_come_back_as_what_they_are(client: SocketClient) -> None:
    with pytest.raises(NotMovable) as caught:
        await client.lock(JOB, True)
    assert (caught.value.text, caught.value.hint) == ("It is locked.", "Unlock it.")
    with pytest.raises(OmError, match=r"The engine failed: ValueError in test_control.py:\d+\."):
        await client.signal(JOB, 9)
    assert await client.snapshot() == VIEW


@pytest.mark.parametrize("kind", ["OmError", "NotMovable", "annotations", "Exception", "__builtins__", ""])
def test_only_our_own_errors_are_made_of_a_peers_word(kind: str) -> None:
    error = error_of(requests.Failed(kind, "text", "hint"))
    assert isinstance(error, OmError)


async def test_leaving_a_stream_ends_its_task_in_the_engine(client: SocketClient, played: Played) -> None:
    views = client.snapshots()
    assert await anext(views) == VIEW
    await views.aclose()  # type: ignore[attr-defined]
    await played.cancelled.wait()
    assert await client.snapshot() == VIEW


async def test_giving_up_a_question_ends_it_in_the_engine(client: SocketClient, played: Played) -> None:
    stream = client.open(requests.Follow())
    await played.started.wait()
    stream.cancel()
    await played.cancelled.wait()
    stream.cancel()
    assert await client.snapshot() == VIEW


async def test_nobody_waits_behind_a_stream_that_nobody_reads(client: SocketClient, played: Played) -> None:
    stream = client.open(requests.Follow())
    await filled(stream)
    stream.cancel()
    assert await client.snapshot() == VIEW


async def test_late_words_of_an_answered_request_change_nothing(path: Path) -> None:
    reader, writer = await asyncio.open_unix_connection(str(path))
    writer.write(frame(0, requests.Hello()) + frame(1, requests.Follow(once=True)))
    kinds = [type((await read_frame(reader))[1]) for _ in range(3)]
    assert kinds == [requests.Hello, ClusterView, requests.Done]
    writer.write(frame(1, requests.Cancel()) + frame(2, requests.Follow(once=True)))
    assert await read_frame(reader) == (2, VIEW)
    writer.close()


async def test_frames_reach_the_request_they_belong_to(client: SocketClient, played: Played) -> None:
    stream = client.attach(requests.Attach(JOB))
    for number in range(500):  # more than an inbox holds
        stream.send(requests.Input(number, b"x"))
    stream.send(requests.Resize(1, 1))
    await stream.drain()
    assert [item async for item in stream] == []
    assert [item.offset for item in played.heard] == list(range(500))


async def test_when_the_engine_goes_everybody_who_waits_is_told(directory: Path, played: Played) -> None:
    server = ControlServer(directory / "engine.sock", played.handle)
    await server.start()
    client = await connect(directory / "engine.sock")
    terminal = client.attach(requests.Attach(JOB))
    full = client.open(requests.Follow())
    await filled(full)
    await server.close()
    for stream in (full, terminal):
        with pytest.raises(EngineUnreachable):
            async for _ in stream:
                pass
    with pytest.raises(EngineUnreachable):
        await client.snapshot()
    await client.close()


# -- attack case 33


ATTACKS = {
    "1 GB announced": HEAD.pack(1 << 30, 0),
    "4 GB announced": HEAD.pack(0xFFFFFFFF, 0),
    "no kind": HEAD.pack(0, 0),
    "unknown kind": HEAD.pack(1, 0) + b"\xfe",
    "not MessagePack": HEAD.pack(3, 0) + b"\x01\xc1\xc1",
    "a request before Hello": frame(1, requests.Follow(once=True)),
    "text": b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
}


@pytest.mark.parametrize("hello", [False, True])
@pytest.mark.parametrize("attack", list(ATTACKS))
async def test_nonsense_is_hung_up_on_and_others_are_served(
    path: Path, client: SocketClient, attack: str, hello: bool
) -> None:
    if hello and attack == "a request before Hello":
        return
    reader, writer = await asyncio.open_unix_connection(str(path))
    writer.write((frame(0, requests.Hello()) if hello else b"") + ATTACKS[attack])
    assert await closed(reader)
    writer.close()
    assert await client.snapshot() == VIEW


async def test_too_many_requests_at_once_are_hung_up_on(path: Path, client: SocketClient) -> None:
    reader, writer = await asyncio.open_unix_connection(str(path))
    writer.write(frame(0, requests.Hello()))
    for number in range(control_socket.MAX_REQUESTS + 1):
        writer.write(frame(number, requests.Attach(JOB)))
    assert await closed(reader)
    writer.close()
    assert await client.snapshot() == VIEW


async def test_who_says_nothing_or_half_a_word_is_hung_up_on(
    path: Path, client: SocketClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(control_socket, "HELLO_S", 0.01)
    for start in (b"", HEAD.pack(100, 0), HEAD.pack(100, 0) + b"\x01", struct.pack(">H", 0)):
        reader, writer = await asyncio.open_unix_connection(str(path))
        writer.write(start)
        assert await closed(reader)
        writer.close()
    assert await client.snapshot() == VIEW


async def test_connections_are_counted(path: Path, client: SocketClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(control_socket, "MAX_CONNECTIONS", 10)
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(9):
            await stack.enter_async_context(await connect(path))
        with pytest.raises(EngineUnreachable, match="hung up"):
            await connect(path)
        assert await client.snapshot() == VIEW
    for _ in range(100):  # each leaves its place to the next
        try:
            async with await connect(path) as again:
                assert await again.snapshot() == VIEW
            return
        except EngineUnreachable:
            continue
    raise AssertionError("no place became free")


async def test_a_slow_reader_gets_all_replies_from_before_the_engine_hung_up() -> None:
    ours, engine = socket.socketpair()
    async with SocketClient(*await asyncio.open_unix_connection(sock=ours)) as client:
        with engine:
            stream = client.open(requests.Follow())
            replies = [requests.Text(str(number)) for number in range(stream.inbox.maxsize)]
            engine.sendall(b"".join(frame(1, reply) for reply in replies))
            engine.shutdown(socket.SHUT_WR)
            await client._task
        assert [await anext(stream) for _ in replies] == replies
        with pytest.raises(EngineUnreachable):
            await anext(stream)


@pytest.mark.parametrize("how", ["hangs up", "cancels"])
async def test_an_order_runs_until_its_first_answer_and_a_question_ends_with_its_caller(
    directory: Path, how: str
) -> None:
    reached: list[str] = []
    channels: list[Channel] = []
    go = asyncio.Event()

    async def handle(message: Any, channel: Channel) -> None:
        channels.append(channel)
        await go.wait()
        reached.append(type(message).__name__)
        await channel.send(requests.Text("begun"))
        await asyncio.Event().wait()

    server = ControlServer(directory / "engine.sock", handle)
    await server.start()
    async with await connect(directory / "engine.sock") as client:
        streams = [client.open(request) for request in (requests.Drain("ash", "drain"), requests.AskPlan(JOB))]
        await until(lambda: len(channels) == 2)
        if how == "hangs up":
            await client.close()
        for stream in streams:
            stream.cancel()
        await until(lambda: channels[0].share.requests == 1 and channels[0].gone)
        go.set()
        await until(lambda: channels[0].share.requests == 0)
    assert reached == ["Drain"]
    await server.close()
