"""Attack case 31 (its engine part): a guest finds no socket, no key and no stray descriptor of its host's engine."""

from __future__ import annotations

import sys

import pytest

from omcore.client import Stream
from omcore.common.paths import Paths
from omcore.config import Config
from omcore.host.criu import find_criu
from omcore.protocol import requests
from tests.support.engines.kit import Engine, attached, ended, pair, spec

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(find_criu() is None, reason="no CRIU")]

LOOK = """
import os, socket, sys
print("up", flush=True)
sys.stdin.readline()
found = []
for place in sys.argv[1:]:
    found += [os.path.join(top, name) for top, _, names in os.walk(place) for name in names]
    try:
        socket.socket(socket.AF_UNIX).connect(place + "/engine.sock")
        found.append("the socket answers")
    except OSError:
        pass
fds = sorted(int(fd) for fd in os.listdir("/proc/self/fd"))
print(found, fds[:3], len(fds) - 4, flush=True)
"""


async def said(stream: Stream, size: int) -> bytes:
    text = b""
    while len(text) < size:
        item = await anext(stream)
        if isinstance(item, requests.Output):
            text += item.data
            stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
    return text


@pytest.mark.parametrize("away", [False, True], ids=["at home", "as a guest"])
async def test_a_job_finds_nothing_of_the_engine(ash: Engine, birch: Engine, away: bool) -> None:
    await pair(ash, birch)
    host = birch if away else ash
    places = [str(path) for path in (host.places.state, host.places.runtime, host.node.images)]
    assert any(host.places.state.rglob("*.key")) or any(host.places.state.iterdir())
    stream = ash.client.run(spec(sys.executable, "-c", LOOK, *places))
    job = await attached(stream)
    assert await said(stream, 3) == b"up\n"
    if away:
        assert (await ash.client.migrate(job, "birch")).ok
    stream.send(requests.Input(0, b"\n"))
    wanted = b"[] [0, 1, 2] 0\n"
    assert await said(stream, len(wanted)) == wanted
    assert await ended(stream) == 0


async def test_a_job_finds_no_key_of_another_node_in_a_shared_home(root) -> None:
    states = root / "omview"
    (states / "other-host").mkdir(parents=True, mode=0o700)
    (states / "other-host" / "node.key").write_text("secret")
    places = Paths(states / "this-host", root / "run", root / "config.toml", root / "data", root / "images")
    engine = await Engine.of(places, Config(name="ash", listen=("127.0.0.1",), port=0))
    try:
        stream = engine.client.run(spec(sys.executable, "-c", LOOK, str(states)))
        await attached(stream)
        stream.send(requests.Input(0, b"\n"))
        wanted = b"up\n[] [0, 1, 2] 0\n"
        assert await said(stream, len(wanted)) == wanted
        assert await ended(stream) == 0
    finally:
        await engine.end()
