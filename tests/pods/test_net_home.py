"""`--net home` between engines on the loopback: who gets a job's network, and what mends a broken one."""

from __future__ import annotations

import asyncio
import os
import socket
import stat
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import Mock

import psutil
import pytest

from omcore.client import SocketClient
from omcore.common.paths import find_paths
from omcore.errors import OmError
from omcore.pods.home_network import connection
from omcore.pods.home_network.requirements import find_passt, tun_checks
from omcore.protocol.messages import AskNetwork, CallForDoor, Network, Nothing
from omcore.types import HomeDoor, JobId, RunSpec, replace
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.systemkit import ANA, BOB, as_user, in_own_world, system_engines
from tests.support.waiting import WAIT_S

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(find_passt(find_paths().criu, CRIU) is None or bool(tun_checks()), reason="no passt or no tun"),
]


class Echo:
    """A job that calls a port of home's loopback, and sends back what it hears there."""

    job: JobId

    def __init__(self) -> None:
        self.calls: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Queue()

    async def answers(self) -> None:
        reader, writer = call = await self.calls.get()
        writer.write(b"hello\n")
        assert await reader.readline() == b"hello\n"
        self.calls.put_nowait(call)


@asynccontextmanager
async def echo(client: SocketClient) -> AsyncIterator[Echo]:
    made = Echo()
    server = await asyncio.start_server(lambda *call: made.calls.put_nowait(call), "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    run = spec("bash", "-c", f"exec cat <>/dev/tcp/127.0.0.1/{port} >&0", detach=True)
    try:
        async with asyncio.timeout(2 * WAIT_S):
            made.job = await attached(client.run(replace(run, net="home", home_ports=(port,))))
            await made.answers()
            yield made
    finally:
        server.close()


def relay_of(engine: Engine) -> psutil.Process:
    """Find the relay that this engine started, by its log."""
    log = (engine.places.runtime / "net/relay.log").resolve()
    named = (one for one in psutil.process_iter(["name"]) if one.info["name"] == "omview-net")
    return next(one for one in named if Path(f"/proc/{one.pid}/fd/2").resolve() == log)


async def opens(door: HomeDoor) -> bool:
    try:
        (await connection.dial(door, Mock())).close()
    except ConnectionError:
        return False
    return True


@pytest.mark.parametrize(
    ("version", "date"),
    [("0.0~git20250503.5", "2025-05-03"), ("2026_01_20.3", "2026-01-20"), ("0.0~git20230309.7", None)],
)
def test_an_installed_passt_counts_if_it_is_new_enough(
    version: str, date: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "passt").write_text(f"#!/bin/sh\n[ -t 1 ] && echo 'passt {version}'\n")
    (tmp_path / "passt").chmod(0o755)
    monkeypatch.setattr("omcore.pods.home_network.requirements._PATH", str(tmp_path))
    found = find_passt(tmp_path)
    assert (found and found.version) == date


@pytest.fixture
def elsewhere() -> Iterator[int]:
    """A port at an address that is no node's."""
    with socket.create_server(("127.9.9.9", 0)) as listener:
        yield listener.getsockname()[1]


async def test_only_the_node_that_runs_a_job_gets_into_its_network(ash: Engine, birch: Engine, elsewhere: int) -> None:
    await pair(ash, birch)
    async with echo(ash.client) as talk:
        question = ash.node.me, AskNetwork(talk.job), Network, WAIT_S
        with pytest.raises(OmError, match="does not run there"):
            await birch.node.context.ask(*question)
        call = ash.node.me, CallForDoor(talk.job, f"127.9.9.9:{elsewhere}", bytes(16)), Nothing, WAIT_S
        with pytest.raises(OmError, match="does not run there"):
            await birch.node.context.ask(*call)
        await ash.client.migrate(talk.job, "birch")
        with pytest.raises(OmError, match="does not belong"):
            await birch.node.context.ask(*call)
        door = (await birch.node.context.ask(*question)).door
        assert door is not None
        assert await opens(door)
        assert not await opens(replace(door, key=bytes(32)))
        await ash.client.migrate(talk.job, "ash")
        while await opens(door):
            await ash.client.snapshot()
        await talk.answers()


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can tell whose relay is whose")
async def test_a_connection_outlives_the_relay_of_a_guest(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("omcore.jobs.runner.network.CHECK_S", 0.0)
    await pair(ash, birch)
    async with echo(ash.client) as talk:
        await ash.client.migrate(talk.job, "birch")
        relay_of(birch).kill()
        await talk.answers()


async def a_users_connection_moves() -> None:
    async with system_engines() as (ash, birch), await as_user(ash, ANA) as ana, echo(ana) as talk:
        for node in ("birch", "ash"):
            await ana.migrate(talk.job, node)
            await talk.answers()
        relay = relay_of(ash)
        assert [tuple(one.uids()) for one in (relay, *relay.children())] == [(ANA,) * 3] * 2
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        await ana.set_job(talk.job, ("port", f"127.0.0.1:{port}"))
        socket.create_connection(("127.0.0.1", port)).close()


def with_tun_for_all() -> None:
    """Give this world a /dev/net/tun as udev makes it, and go on with the rights of the service."""
    os.mknod("/dev/net/tun", stat.S_IFCHR, os.makedev(10, 200))
    os.chmod("/dev/net/tun", 0o666)
    in_own_world(__name__, "a_users_connection_moves", limited=True)


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's")
def test_with_an_engine_for_all_users_the_network_has_the_rights_of_its_owner() -> None:
    in_own_world("tests.pods.test_net_home", "with_tun_for_all", "/dev/net")


def configure_ssh() -> None:
    Path("/etc/ssh/ssh_config").write_text("Include /etc/ssh/*.conf\n")
    Path("/etc/ssh/first.conf").write_text("Include second\n")
    Path("/etc/ssh/second").write_text("Port 4711\n")


async def a_user_runs_ssh() -> None:
    configure_ssh()
    async with system_engines() as (ash, _), await as_user(ash, ANA) as ana:
        run = spec("sh", "-c", "ssh -G localhost 2>&1")
        assert b"port 4711" in await output(ana, run)
        os.chown("/etc/ssh/second", BOB, BOB)
        assert b"Bad owner" in await output(ana, run)


async def output(client: SocketClient, run: RunSpec) -> bytes:
    return b"".join([getattr(item, "data", b"") async for item in client.run(run)])


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's")
def test_a_users_ssh_accepts_the_files_of_root_that_its_configuration_includes() -> None:
    in_own_world("tests.pods.test_net_home", "a_user_runs_ssh", "/etc/ssh")
