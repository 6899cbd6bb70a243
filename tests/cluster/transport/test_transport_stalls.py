"""A transport survives stalls in which its queues fill and its peers hang up, and still notices dead connections."""

from __future__ import annotations

import asyncio
import os
import pickle
import select
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
import zmq

from omcore.cluster.transport import listener, zmq_transport
from omcore.cluster.transport.curve_sockets import client_socket, endpoint
from omcore.cluster.transport.zmq_transport import ZmqTransport
from omcore.keys.keys import generate_node_key
from omcore.keys.tokens import split_address

pytestmark = [pytest.mark.io, pytest.mark.slow]

PROGRAM = [sys.executable, "-m", "tests.support.scenes.stalls"]
TREE = Path(__file__).parents[3]
WAIT_S = 60
STALLS = 4
HEARTBEATS = {zmq.HEARTBEAT_IVL: 20, zmq.HEARTBEAT_TIMEOUT: 500, zmq.HEARTBEAT_TTL: 500}


class Echo:
    """A transport in another process, and a member that talks to it."""

    def __init__(self, process):
        self.process, self.key, self.member = process, generate_node_key(), generate_node_key()
        process.stdin.write(pickle.dumps((self.key, self.member.id)))
        self.address = process.stdout.readline().decode().strip()

    @contextmanager
    def dial(self, options=None):
        with zmq.Context() as context, client_socket(context, self.member, self.key.id) as dealer:
            for option, value in (options or {}).items():
                dealer.setsockopt(option, value)
            with dealer.get_monitor_socket(zmq.EVENT_DISCONNECTED) as monitor:
                dealer.connect(endpoint(self.address))
                try:
                    yield dealer, monitor
                finally:
                    dealer.disable_monitor()

    def prints(self, word):
        """Whether it prints this within a second."""
        while select.select([self.process.stdout], [], [], 1)[0]:
            line = self.process.stdout.readline()
            assert line, f"it ended with status {self.process.wait()}"
            if line.strip() == word:
                return True
        return False

    @contextmanager
    def connected(self, word, options=None):
        """A connection by which this word has arrived.  Like an engine, it dials again if one fails."""
        for _ in range(WAIT_S):
            with self.dial(options) as (dealer, monitor):
                send(dealer, word)
                if self.prints(word):
                    yield dealer, monitor
                    return
        raise AssertionError("it takes no packets")


def send(dealer, data):
    try:
        dealer.send(data, zmq.NOBLOCK)
    except zmq.Again:  # the connection has ended
        return


@contextmanager
def echoing(stall_s):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([*PROGRAM, "echo", str(stall_s)], cwd=TREE, **pipes) as process:
        try:
            yield Echo(process)
        finally:
            process.kill()


def test_a_peer_hangs_up_while_the_event_loop_is_blocked_and_its_queue_is_full():
    with echoing(WAIT_S) as echo:
        for number in range(STALLS):
            with echo.connected(b"block") as (dealer, _):
                dealer.linger = 1000
                for _ in range(40):
                    send(dealer, b"output")
            time.sleep(0.3)  # the stall: long enough for a heartbeat to draw a reset, and for the next one
            echo.process.stdin.write(b"\n")
            with echo.connected(b"%d" % number):
                pass


@pytest.mark.parametrize("how", ["stopped", "blocked"])
def test_a_peer_gives_up_on_a_stalled_engine_whose_queue_is_full_of_its_heartbeats(how):
    with echoing(0.4) as echo:
        for number in range(STALLS):
            with echo.connected(b"block" if how == "blocked" else b"%d" % number, HEARTBEATS) as (dealer, monitor):
                if how == "stopped":
                    echo.process.send_signal(signal.SIGSTOP)
                    os.waitpid(echo.process.pid, os.WUNTRACED)
                began = time.monotonic()
                while not monitor.poll(5) or time.monotonic() < began + 0.5:
                    send(dealer, b"output" * 10)
            echo.process.send_signal(signal.SIGCONT)
            if how == "blocked":
                echo.process.stdin.write(b"\n")
        with echo.connected(b"%d" % STALLS):
            pass


async def test_after_a_stall_old_packets_are_dropped_and_the_same_port_is_used_as_soon_as_it_is_free(monkeypatch):
    keys = generate_node_key(), generate_node_key()
    sender, stalled = map(ZmqTransport, keys)
    await sender.start()
    (address,) = await stalled.start(["127.0.0.1:0"])
    sender.set_peers({keys[1].id: (address,)})
    stalled.set_peers({keys[0].id: ()})
    try:
        async with asyncio.timeout(WAIT_S):
            sender.send(keys[1].id, b"old")
            while stalled.unread_since is None:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            with monkeypatch.context() as patch:
                patch.setattr(listener.Listener, "rebind", lambda _: False)
                stalled._awake -= zmq_transport.STALL_S
                assert stalled.unread_since is None
                with await listen_at(address):
                    patch.undo()
                    assert not stalled._listeners[0].rebind()
                    assert stalled.bound == (address,)
            receiving = asyncio.create_task(stalled.receive())
            while not (await asyncio.wait({receiving}, timeout=0.1))[0]:
                sender.send(keys[1].id, b"new")
            assert receiving.result().data == b"new"
    finally:
        await sender.close()
        await stalled.close()


async def listen_at(address):
    while True:
        try:
            return socket.create_server(split_address(address))
        except OSError:
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("traffic", ["idle", "busy"])
def test_both_ends_notice_a_dead_connection(traffic):
    alone = ["unshare", "--map-root-user", "--net"]
    if not shutil.which("ip") or subprocess.run([*alone, "true"], check=False).returncode:
        pytest.skip("needs iproute2 and user namespaces")
    subprocess.run([*alone, *PROGRAM, "unplug", traffic], cwd=TREE, check=True, timeout=WAIT_S)
