"""The way to home's files between real workers: exactly once over broken connections, and only for who has the key."""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from omcore.files import home_channel
from omcore.files.home_channel import Session
from omcore.files.home_mount import WORKER

pytestmark = pytest.mark.io

ECHO = """
import os
while data := os.read(0, 1 << 16):
    while data:
        data = data[os.write(1, data):]
"""


class Relay:
    """A port that passes bytes on to another one, until it is told to cut everything."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = self._listener.getsockname()
        self._open: list[socket.socket] = []
        self.shut = False
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                if self.shut:
                    near.close()
                    continue
                far = socket.create_connection(("127.0.0.1", self._port))
                self._open += [near, far]
                for one, other in ((near, far), (far, near)):
                    threading.Thread(target=self._pass, args=(one, other), daemon=True).start()

    @staticmethod
    def _pass(one: socket.socket, other: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := one.recv(1 << 14):
                other.sendall(data)
        for end in (one, other):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def cut(self) -> None:
        """Break every connection."""
        while self._open:
            with contextlib.suppress(OSError):
                self._open.pop().shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.close()
        self.cut()


class Home:
    """A serving worker with an echo instead of an sftp-server, and what a guest needs to know."""

    def __init__(self, place: Path) -> None:
        self.lease = place / "lease"
        self.lease.touch()
        self.door, self.key = secrets.token_hex(16), secrets.token_hex(32)
        task = {
            "role": "serve", "listen": ["127.0.0.1", 0], "door": self.door, "key": self.key, "lease": str(self.lease),
            "hide": [], "sftp": [sys.executable, "-I", "-S", "-c", ECHO],
            "ports": [], "hatch": f"\0{self.door}",
        }  # fmt: skip
        self.process = subprocess.Popen(WORKER, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(json.dumps(task).encode() + b"\n")
        self.process.stdin.close()
        self.port = json.loads(self.process.stdout.readline())["port"]

    def guest(self, address: tuple[str, int], key: str = "") -> tuple[socket.socket, subprocess.Popen[bytes]]:
        """A mounting worker; our end of what would be its sshfs."""
        ours, theirs = socket.socketpair()
        task = {"role": "mount", "address": address, "door": self.door, "key": key or self.key, "fd": theirs.fileno()}
        process = subprocess.Popen(WORKER, stdin=subprocess.PIPE, pass_fds=(theirs.fileno(),))
        theirs.close()
        assert process.stdin is not None
        process.stdin.write(json.dumps(task).encode() + b"\n")
        process.stdin.close()
        ours.settimeout(30)
        return ours, process


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Home]:
    made = Home(tmp_path)
    yield made
    made.lease.unlink(missing_ok=True)
    assert made.process.wait(20) == 0


@pytest.fixture
def relay(home: Home) -> Iterator[Relay]:
    made = Relay(home.port)
    yield made
    made.close()


def exchange(end: socket.socket, data: bytes) -> bytes:
    """Send all while reading the echo."""
    threading.Thread(target=end.sendall, args=(data,), daemon=True).start()
    got = b""
    while len(got) < len(data):
        piece = end.recv(1 << 18)
        assert piece, f"ended after {len(got)} bytes"
        got += piece
    return got


def test_bytes_come_once_and_in_order_over_many_broken_connections(home: Home, relay: Relay) -> None:
    end, process = home.guest(relay.address)
    stop = threading.Event()

    def saw() -> None:
        while not stop.wait(0.15):
            relay.cut()

    threading.Thread(target=saw, daemon=True).start()
    for _ in range(4):
        data = os.urandom(6_000_000)  # more than the window
        assert exchange(end, data) == data
    stop.set()
    end.close()
    assert process.wait(20) == 0


def test_while_there_is_no_connection_it_waits_and_then_goes_on(home: Home, relay: Relay) -> None:
    end, process = home.guest(relay.address)
    assert exchange(end, b"before") == b"before"
    relay.shut = True
    relay.cut()
    end.sendall(b"during")
    end.settimeout(1.0)
    with pytest.raises(TimeoutError):
        end.recv(1)
    relay.shut = False
    end.settimeout(30)
    assert end.recv(6) == b"during"
    end.close()
    assert process.wait(20) == 0


def test_what_home_does_not_know_any_more_ends_and_does_not_begin_anew(home: Home, tmp_path: Path) -> None:
    relay = Relay(home.port)
    end, process = home.guest(relay.address)
    assert exchange(end, b"x" * 100) == b"x" * 100
    home.lease.unlink()  # and with it the server, as after a reboot
    assert home.process.wait(20) == 0
    assert end.recv(1) == b""
    assert process.wait(20) == 0
    relay.close()


def test_a_guest_with_another_key_gets_nothing(home: Home) -> None:
    end, process = home.guest(("127.0.0.1", home.port), key="00" * 32)
    end.sendall(b"let me in")
    end.settimeout(1.5)
    with pytest.raises(TimeoutError):
        end.recv(1)
    end.close()
    assert process.wait(20) == 0


def test_strangers_cost_nothing(home: Home) -> None:
    idle = [socket.create_connection(("127.0.0.1", home.port)) for _ in range(20)]
    for stranger in idle[:10]:
        with contextlib.suppress(OSError):
            stranger.sendall(secrets.token_bytes(100))
    end, process = home.guest(("127.0.0.1", home.port))
    assert exchange(end, b"mine") == b"mine"  # as soon as those who say nothing are dropped
    replayed = socket.create_connection(("127.0.0.1", home.port))
    replayed.sendall(bytes.fromhex(home.door) + secrets.token_bytes(32))
    assert len(replayed.recv(16)) == 16
    replayed.sendall(secrets.token_bytes(64))
    assert replayed.recv(1) == b""
    for stranger in (*idle, replayed):
        stranger.close()
    end.close()
    assert process.wait(20) == 0


def test_a_session_that_claims_the_impossible_is_cut() -> None:
    ours, _ = socket.socketpair()
    session = Session(b"s" * 16, ours)
    with pytest.raises(home_channel.Broken):
        session._confirm(1)
    session.kept += b"abc"
    session._confirm(2)
    assert (session.base, bytes(session.kept)) == (2, b"c")
    with pytest.raises(home_channel.Broken):
        session._confirm(1)


def test_the_server_ends_with_its_lease(tmp_path: Path) -> None:
    home = Home(tmp_path)
    end, process = home.guest(("127.0.0.1", home.port))
    assert exchange(end, b"x") == b"x"
    home.lease.unlink()
    assert home.process.wait(20) == 0
    assert process.wait(20) == 0
