"""Dialling while what is known of a peer changes."""

from __future__ import annotations

import os
import socket

import pytest

from omcore.cluster.transport.base import Failure
from omcore.cluster.transport.inbound import Inbound
from omcore.cluster.transport.zmq_transport import ZmqTransport
from omcore.keys.keys import generate_node_key

pytestmark = pytest.mark.io


async def test_a_peer_that_takes_back_its_addresses_while_it_is_dialled() -> None:
    now = 100.0
    peer = generate_node_key().id
    transport = ZmqTransport(generate_node_key(), clock=lambda: now)
    failures: list[Failure] = []
    transport.on_failed = failures.append
    await transport.start()
    silent = socket.create_server(("127.0.0.1", 0))  # never answers, so the dial stays under way
    try:
        transport.set_peers({peer: (f"127.0.0.1:{silent.getsockname()[1]}",)})
        assert transport.send(peer, b"hello")
        transport.set_peers({peer: ()})
        now += 60.0
        assert not transport.send(peer, b"hello")
        assert [failure.node for failure in failures] == [peer]
    finally:
        silent.close()
        await transport.close()


async def test_a_peer_that_is_down_for_a_day_is_still_tried_after_pauses() -> None:
    now = 100.0
    peer = generate_node_key().id
    transport = ZmqTransport(generate_node_key(), clock=lambda: now)
    await transport.start()
    try:
        transport.set_peers({peer: ("no address",)})
        for _ in range(24 * 60):
            now += 61.0
            assert not transport.send(peer, b"hello")
        assert transport.links()[peer].retry_s
    finally:
        await transport.close()


def test_a_pipe_that_got_the_number_of_a_connection_is_not_held_open() -> None:
    inbound = Inbound()
    reading, writing = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    with open(reading, "rb", buffering=0) as pipe:
        inbound.heard(writing, "127.0.0.1")
        assert inbound.count() == 0
        os.close(writing)
        assert pipe.read(1) == b""
