"""The relay of a worker's calls, between real sockets."""

import asyncio
import os
import socket
import threading
from contextlib import contextmanager

import pytest

from omcore.files.home_channel import TO_GUEST, TO_HOME, SealedConnection
from omcore.moves.parts.call_relay import CallRelay
from omcore.runtime.cpu_shares import CpuShare
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@contextmanager
def joined(share=None, key=b"key", kind=socket.SOCK_STREAM):
    """Yield the worker's socket, the deputy's, and a list of the two relays between them while these are open."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        near, far = socket.create_connection(listener.getsockname()), listener.accept()[0]
    (worker, first), (deputy, second), relays = socket.socketpair(type=kind), socket.socketpair(), []
    relays.append(CallRelay(first, SealedConnection(near, key, b"", TO_HOME), share, relays.remove))
    relays.append(CallRelay(second, SealedConnection(far, b"key", b"", TO_GUEST), None, relays.remove))
    with worker, deputy:
        worker.settimeout(30)
        deputy.settimeout(30)
        try:
            yield worker, deputy, relays
        finally:
            for relay in relays.copy():
                relay.close()
    assert "calls" not in [thread.name for thread in threading.enumerate()]


def call(worker, deputy, times):
    for _ in range(times):
        worker.send(b"?")
        deputy.send(deputy.recv(9) + b"!")
        assert worker.recv(9) == b"?!"


async def test_calls_pass_while_the_event_loop_is_busy():
    with joined() as (worker, deputy, _):
        call(worker, deputy, 100)


async def test_all_bytes_arrive_before_the_end_and_are_paid_for():
    data, share = os.urandom(5 << 20), CpuShare(lambda _: False)
    with joined(share) as (worker, deputy, relays), deputy.makefile("rb") as file:
        reading = asyncio.create_task(asyncio.to_thread(file.read))
        await asyncio.to_thread(worker.sendall, data)
        worker.close()
        assert await reading == data
        await until(lambda: not relays)
    assert share.use() > 0


async def test_a_user_over_their_share_waits():
    (share := CpuShare(lambda _: False)).charge(1000)
    with joined(share) as (worker, deputy, _):
        deputy.settimeout(0.5)
        with pytest.raises(TimeoutError):
            await asyncio.to_thread(call, worker, deputy, 100)


async def test_it_closes_although_nobody_reads():
    with joined() as (worker, _, _):
        worker.settimeout(0.5)
        with pytest.raises(TimeoutError):
            worker.sendall(bytes(64 << 20))


@pytest.mark.parametrize("wrong", [{"key": b"other"}, {"kind": socket.SOCK_DGRAM}], ids=["key", "socket"])
async def test_nothing_passes_with_the_wrong(wrong):
    with joined(**wrong) as (worker, deputy, relays):
        worker.send(b"?")
        await until(lambda: not relays)
        assert deputy.recv(9) == b""


async def test_an_idle_peer_is_heard_and_a_silent_one_is_dropped(monkeypatch):
    monkeypatch.setattr("omcore.moves.parts.call_relay.PING_S", 1)
    with joined() as (worker, deputy, relays):
        heard = relays[0]._line.heard
        await until(lambda: relays[0]._line.heard > heard)
        call(worker, deputy, 1)
        relays[0].tick(0)
        await until(lambda: not relays)
