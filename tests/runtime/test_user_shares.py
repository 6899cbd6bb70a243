"""What one user may take of the control socket of an engine that serves all.  Attack case 33."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from omcore.client import SocketClient, connect
from omcore.errors import EngineUnreachable, Refused
from omcore.protocol import requests
from omcore.runtime import control_socket, user_shares
from omcore.runtime.control_socket import Channel, ControlServer
from omcore.types import JobId, RunSpec
from omcore.users import accounts
from tests.support.waiting import until

pytestmark = pytest.mark.io

ANA, BOB = 52001, 52002
JOB = JobId("a" * 32)
WAIT_S = 10.0


class Served:
    """A socket whose handler reads nothing: it answers `Lock`, pours out under `AskLogs`, and keeps the rest open."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.uid = 0
        self.hung_up: list[str] = []
        self.clients: list[SocketClient] = []
        self.server = ControlServer(path, self._handle, True, lambda _, why: self.hung_up.append(why))

    async def _handle(self, message: Any, channel: Channel) -> None:
        if isinstance(message, requests.AskLogs):
            await channel.send(requests.Output("out", 0, bytes(1 << 20)))
        elif not isinstance(message, requests.Lock):
            await asyncio.Event().wait()

    async def client(self, uid: int) -> SocketClient:
        self.uid = uid
        self.clients.append(await connect(self.path))
        return self.clients[-1]


@pytest.fixture
async def served(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Served]:
    with tempfile.TemporaryDirectory(prefix="omctl") as directory:
        made = Served(Path(directory, "engine.sock"))
        monkeypatch.setattr(control_socket, "peer_uid", lambda sock: made.uid)
        await made.server.start()
        yield made
        await made.server.close()
        for client in made.clients:
            await client.close()


async def test_what_waits_unread_is_bounded_for_each_user_and_given_back(served: Served) -> None:
    ana = await served.client(ANA)
    connections = [await served.client(BOB) for _ in range(2)]
    share = served.server._shares[BOB]
    for bob in connections:  # each alone stays within the bound
        stream = bob.attach(requests.Attach(JOB))
        for _ in range(20):
            stream.send(requests.Input(0, bytes(1 << 19)))
    await until(lambda: served.hung_up, WAIT_S)
    assert share.held_bytes <= user_shares.HELD_BYTES
    await ana.lock(JOB, True)
    for bob in connections:
        await bob.close()
    await until(lambda: (share.held_bytes, share.requests) == (0, 0), WAIT_S)


@pytest.mark.parametrize(
    ("said", "why"),
    [
        ((requests.Follow(), requests.Input(0, b"x")), "does not belong"),
        ((requests.AskAlerts("x" * 100_000),), "a frame of"),
        ((requests.Run(RunSpec(("xy",) * 300_000, "/", ())),), "memory limit"),
    ],
)
async def test_what_no_request_needs_is_hung_up_on(served: Served, said: tuple[object, ...], why: str) -> None:
    bob = await served.client(BOB)
    for message in said:
        bob.write(1, message)
    await until(lambda: served.hung_up, WAIT_S)
    assert why in served.hung_up[0]


async def test_answers_that_nobody_reads_are_bounded(served: Served) -> None:
    bob = await served.client(BOB)
    share = served.server._shares[BOB]
    bob._task.cancel()
    for number in range(60):
        bob.write(number, requests.AskLogs(JOB))
    await until(lambda: not share.writers, WAIT_S)


async def test_open_requests_are_counted_for_each_user(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(control_socket, "OPEN_REQUESTS", 1)
    (await served.client(BOB)).open(requests.Follow())
    await (await served.client(ANA)).lock(JOB, True)
    with pytest.raises(Refused, match="requests open"):
        await (await served.client(BOB)).lock(JOB, True)


async def test_a_users_pace_holds_across_his_connections(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(user_shares, "BURST", 3.0)
    monkeypatch.setattr(user_shares, "PER_S", 0.001)
    async with await served.client(BOB) as bob:  # a greeting counts, too
        await bob.lock(JOB, True)
    await until(lambda: not served.server._writers, WAIT_S)
    waiting = (await served.client(BOB)).open(requests.Lock(JOB, True))
    ana = await served.client(ANA)
    for _ in range(2):
        await ana.lock(JOB, True)
    assert waiting.inbox.empty()


async def test_subordinate_uids_count_as_their_user_and_others_still_get_in(
    served: Served, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "subuid").write_text(f"{BOB}:700000:65536\n")
    monkeypatch.setattr(accounts, "SUBUID", tmp_path / "subuid")
    for limit in ("USER_CONNECTIONS", "MAX_CONNECTIONS"):
        monkeypatch.setattr(control_socket, limit, 2)
    for uid in (BOB, 700_001):
        await served.client(uid)
    with pytest.raises(EngineUnreachable, match="hung up"):
        await served.client(700_002)
    await (await served.client(ANA)).lock(JOB, True)
