"""Attack cases 6, 12 and 41 at full size."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import resource
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from omcore.client import connect
from omcore.cluster.transport.zmq_transport import ZmqTransport
from omcore.common.paths import SHARED_MEMORY, find_paths
from omcore.keys.keys import generate_node_key, load_cluster_key, load_node_key
from omcore.keys.provision import provision
from omcore.keys.tokens import split_address
from omcore.types import NodeId, NodeState
from tests.support.engines.kit import Engine
from tests.support.trees import contents_below
from tests.support.waiting import WAIT_S, until

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]

STRANGERS = 2000
NODES = 16
OMVIEW = str(Path(sys.executable).parent / "omview")


# -- case 6


@pytest.fixture
def many_files() -> Iterator[int]:
    """The soft limit of descriptors is the hard one; how many connections can have both ends in this process."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield min(STRANGERS, (hard - 500) // 2)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def test_two_thousand_idle_strangers(many_files: int) -> None:
    """Attack case 6: members get in, and all strangers are dropped.  `make bench` measures how soon."""
    if many_files < STRANGERS:
        pytest.skip(f"the hard limit of descriptors allows {many_files} connections, not {STRANGERS}")
    server = generate_node_key()
    there = ZmqTransport(server)
    (address,) = await there.start(["127.0.0.1:0"])
    members = [ZmqTransport(generate_node_key()) for _ in range(5)]
    strangers: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
    try:
        there.set_peers({member._dials.key.id: [] for member in members})
        for _ in range(STRANGERS // 100):  # no more at once than the backlog takes
            some = (asyncio.open_connection(*split_address(address)) for _ in range(100))
            strangers += await asyncio.gather(*some)
        for member in members:
            await member.start([])
            member.set_peers({server.id: [address]})
            member.send(server.id, b"let me in")
            assert (await there.receive()).data == b"let me in"
        async with asyncio.timeout(WAIT_S):
            for reader, _ in strangers:
                with contextlib.suppress(ConnectionError):
                    await reader.read()
    finally:
        for _, writer in strangers:
            writer.close()
        for transport in (*members, there):
            await transport.close()


# -- case 12


@pytest.fixture
async def sixteen(root: Path) -> AsyncIterator[tuple[list[Engine], Path]]:
    """Fifteen engines of one cluster that know each other, and the state directory of the sixteenth member."""
    names = [f"n{number}" for number in range(1, NODES + 1)]
    for name in names:
        (root / name).mkdir(mode=0o700)
    provision([root / name / "state" for name in names], time.time())
    engines = [await Engine.start(root, name, f"127.0.2.{at}") for at, name in enumerate(names[:-1], 1)]
    first = engines[0].node
    for engine in engines[1:]:
        engine.node.greeting.met_at(first.me, first.listening.addresses)
    yield engines, root / names[-1] / "state"
    for engine in engines:
        await engine.end()


async def test_a_forgotten_node_that_streams_is_refused_by_all_sixteen(sixteen: tuple[list[Engine], Path]) -> None:
    """Attack case 12: refused by all, while it sends to all of them; dialling again is answered 400."""
    engines, state = sixteen
    for engine in engines:
        await engine.until(lambda view: sum(node.state is NodeState.UP for node in view.nodes) >= NODES - 1)
    key = load_node_key(state)
    streamer = ZmqTransport(key)
    await streamer.start([])
    where = {engine.node.me: engine.node.listening.addresses for engine in engines}
    streamer.set_peers(where)
    streaming = asyncio.create_task(_stream(streamer, list(where)))
    try:
        await until(lambda: all(engine.node.transport._tally.of(key.id).received > 3 for engine in engines))
        await engines[0].client.forget_node(str(NODES))
        await until(lambda: all("refused" in link.error for link in streamer.links().values()), 30)
        assert all(link.dials > 1 for link in streamer.links().values())
        assert all(key.id not in engine.node.transport._names for engine in engines)
    finally:
        streaming.cancel()
        await asyncio.gather(streaming, return_exceptions=True)
        await streamer.close()


async def _stream(streamer: ZmqTransport, nodes: list[NodeId]) -> None:
    while True:
        for node in nodes:
            streamer.send(node, b"\xff nonsense")
        await asyncio.sleep(0.2)


# -- case 41


@dataclass
class Recorder:
    """Passes on what comes, and keeps it."""

    to: str
    kept: bytearray = field(default_factory=bytearray)
    tasks: set[asyncio.Task[None]] = field(default_factory=set)

    async def serve(self) -> tuple[asyncio.Server, str]:
        server = await asyncio.start_server(self._connected, "127.0.0.1", 0)
        return server, f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            back, forth = await asyncio.open_connection(*split_address(self.to))
            for pair in ((reader, forth), (back, writer)):
                task = asyncio.create_task(self._pump(*pair))
                self.tasks.add(task)
                task.add_done_callback(self.tasks.discard)

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                self.kept += data
                writer.write(data)
        writer.close()


def memory(pid: int) -> Iterator[bytes]:
    """All that a process may write to, piece by piece; pieces overlap by a key's length."""
    with open(f"/proc/{pid}/maps") as maps, open(f"/proc/{pid}/mem", "rb", buffering=0) as mem:
        for line in maps:
            found = re.match(r"([0-9a-f]+)-([0-9a-f]+) rw", line)
            if found is None:
                continue
            at, end = int(found[1], 16), int(found[2], 16)
            while at < end:
                with contextlib.suppress(OSError):
                    mem.seek(at)
                    yield mem.read(min((1 << 22) + 64, end - at))
                at += 1 << 22


def in_memory(pid: int, secrets: list[bytes]) -> list[bool]:
    """Which of these the process has in its memory."""
    found = [False] * len(secrets)
    for piece in memory(pid):
        found = [there or secret in piece for there, secret in zip(found, secrets, strict=True)]
    return found


async def test_the_cluster_key_is_nowhere_but_at_keyholders(root: Path, ash: Engine) -> None:
    """Attack case 41: disk, memory and traffic of a node that joined, after the join and after a rotation."""
    place = root / "far"
    env = {"HOME": str(place), "XDG_RUNTIME_DIR": str(place / "run")}
    env |= {f"XDG_{name}_HOME": str(place / name.lower()) for name in ("STATE", "CONFIG", "DATA")}
    for path in (place, place / "run", place / "config/omview"):
        path.mkdir(mode=0o700, parents=True)
    (place / "config/omview/config.toml").write_text('name = "far"\nlisten = ["127.0.0.8"]\nport = 0\n')
    paths = find_paths(env)
    await ash.client.invite()  # so it listens
    recorder = Recorder(ash.node.listening.addresses[0])
    server, between = await recorder.serve()
    state = ash.node.state
    token = state.invites.make(state.roster, state.key.id, (between,), time.time())
    await ash.node.membership.changed()
    await asyncio.to_thread(_omview, env, "serve", "--daemon")
    try:
        secrets = []

        def holds() -> None:
            key = load_cluster_key(ash.places.state)
            assert key is not None
            secrets.append(key.secret)

        holds()
        async with await connect(paths.socket) as client:
            assert "node 2" in await client.join(token)
            await ash.names("ash", "far")
            await _look(client.peer_pid(), paths.state, recorder, secrets)
            await ash.client.rotate_key()
            holds()
            await until(lambda: not ash.node.state.roster.open)
            assert (await client.keys()).epoch == 1
            await _look(client.peer_pid(), paths.state, recorder, secrets)
            await client.rotate_key(node=True)
            await _look(client.peer_pid(), paths.state, recorder, secrets)
    finally:
        await asyncio.to_thread(_omview, env, "serve", "--stop")
        server.close()
        for task in tuple(recorder.tasks):
            task.cancel()


async def _look(pid: int, state: Path, recorder: Recorder, secrets: list[bytes]) -> None:
    own = load_node_key(state).secret
    assert in_memory(os.getpid(), [bytes(secrets[0])]) == [True]  # the search finds what is there
    assert await asyncio.to_thread(in_memory, pid, [own, *secrets]) == [True] + [False] * len(secrets)
    assert len(recorder.kept) > 1000
    files = await asyncio.to_thread(_contents, state)
    assert any(own in data for data in files)
    for secret in secrets:
        assert secret not in recorder.kept
        assert not any(secret in data for data in files)


def _contents(directory: Path) -> list[bytes]:
    return list(contents_below(directory))


def _omview(env: dict[str, str], *words: str) -> None:
    subprocess.run([OMVIEW, *words], env={**os.environ, **env}, check=True, capture_output=True)
