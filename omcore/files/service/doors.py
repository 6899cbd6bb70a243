"""How a connection between a view and its server begins; `home_channel.py` carries the bytes.

A *door* is a node's name at the server, with a key of its own.  Where home cannot be dialled, both ends get their
connections from their engines (`moves/driver/reverse_connections.py`).
"""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
import time
from collections.abc import Callable

from omcore.files.home_channel import HELLO, OFFSET, TO_GUEST, TO_HOME, Broken, SealedConnection
from omcore.host.linux import syscalls

CALLER_S = 5.0
_CALL_BACK_S = 30.0


def _handed_over(engine: socket.socket) -> socket.socket:
    """Receive a socket's descriptor over the unix socket `engine`, then close `engine`.  Raises OSError."""
    with engine:
        engine.settimeout(_CALL_BACK_S)
        is_engine = syscalls.peer_uid(engine.fileno()) in (0, os.geteuid())
        if not is_engine or not (came := socket.recv_fds(engine, 1, 1)[1]):
            raise ConnectionError
    connection = socket.socket(fileno=came[0])
    connection.settimeout(CALLER_S)
    return connection


def request_call_back(engine: str, door: bytes) -> socket.socket:
    """Ask the local engine to have home connect here, and return that connection.  Raises OSError."""
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, file := os.open(engine, os.O_PATH))  # its path may be too long for an address
        sock = stack.enter_context(socket.socket(socket.AF_UNIX))
        sock.settimeout(CALLER_S)
        sock.connect(f"/proc/self/fd/{file}")
        sock.sendall(door)
        return _handed_over(sock)


def knock(connect: Callable[[], socket.socket], door: bytes, session: bytes, key: bytes) -> SealedConnection | None:
    """Connect to a server; None if that fails."""
    nonce = secrets.token_bytes(16)
    try:
        sock = connect()
    except OSError:
        return None
    try:
        sock.sendall(door + session + nonce)
        theirs = _receive(sock, 16, time.monotonic() + CALLER_S)
        return SealedConnection(sock, key, nonce + theirs, TO_HOME)
    except Broken, OSError:
        sock.close()
        return None


def greet(caller: socket.socket, key_of: Callable[[bytes], bytes | None]) -> tuple[bytes, bytes, SealedConnection]:
    """Authenticate a view, and return its door, its session and the connection.  Raises Broken or OSError."""
    until = time.monotonic() + CALLER_S
    first, nonce = _receive(caller, 48, until), secrets.token_bytes(16)
    if (key := key_of(first[:16])) is None:
        raise Broken
    caller.sendall(nonce)
    line = SealedConnection(caller, key, first[32:] + nonce, TO_GUEST)
    frames: list[tuple[int, bytes]] = []
    while not frames:
        frames = line.unseal(_receive(caller, 1, until))
    caller.setblocking(False)
    kind, plain = frames[0]
    if kind != HELLO or len(plain) != OFFSET.size:
        raise Broken
    (line.hello,) = OFFSET.unpack(plain)
    return first[:16], first[16:32], line


def _receive(sock: socket.socket, size: int, until: float) -> bytes:
    data = b""
    while len(data) < size:
        if (left := until - time.monotonic()) <= 0:
            raise Broken
        sock.settimeout(left)
        if not (piece := sock.recv(size - len(data))):
            raise Broken
        data += piece
    return data
