"""The link between a pod's carrier and the job's gateway: encrypted between nodes, plain calls within one relay.

Whoever dialled, the carrier sends `ticket 16 | nonce 16`, and the gateway answers `nonce 16`.  Then both send the
sealed frames of `transfer/frames.py`, under a key made of the ticket key and both nonces.  Each side's first is HELLO.

    FRAMES  both ways: whole Ethernet frames
    GOT     both ways: this many more FRAMES have come
    JOIN    the job runs here: send me its frames
    CALM    delay new incoming connections                                   answered by DONE
    HOLD    send nothing more                                                answered by DONE, behind the last frame
    LEAVE   that was my last frame, except for these closing connections     answered by DONE

What a broken line may have lost is sent again on the next one.  TCP alone would not mend it: passt never repeats an
acknowledgement for data that it has already, so an upload would hang for ever.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
import socket
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import Protocol

from omcore.errors import RemoteProtocolError
from omcore.pods.home_network.stream import Stream, buffer
from omcore.transfer.callers import read_exactly
from omcore.transfer.frames import HEADER, TAG, Frames, TransferError
from omcore.types import HomeDoor

HELLO, FRAMES, JOIN, CALM, HOLD, LEAVE, DONE, GOT = range(1, 9)
BATCH = 512 * 1024
"""The maximum size of one message, in bytes."""
LINGER_S = 300.0
"""How long connections that a job has closed may take to deliver their last bytes, after it has moved or ended."""
GREET_S = 5.0
_TO_HOME, _TO_JOB = 0, 1
_NONCE = 16
_WINDOW, _MOST_KEPT = 8 * BATCH, 32 * BATCH  # unconfirmed bytes at which the sender waits, and gives up
_CONFIRM_S = 0.05
_OPTIONS = {
    socket.TCP_NODELAY: 1,
    socket.TCP_KEEPIDLE: 4,
    socket.TCP_KEEPINTVL: 1,
    socket.TCP_USER_TIMEOUT: 8000,  # ms; passt must be stopped before it gives connections up, after 16 s
}
_PLAIN = buffer(BATCH)


class Listener(Protocol):
    """The callbacks of a carrier or gateway for its connection."""

    def heard(self, line: GatewayConnection, kind: int, data: memoryview) -> None:
        """Handle a message, which is valid only during this call.  `RemoteProtocolError` closes the connection."""

    def regulate(self) -> None:
        """Pause or resume sending, because the connection's send buffer may have filled or drained."""

    def lost(self, line: GatewayConnection) -> None:
        """Forget a connection that has closed."""


class GatewayConnection(ABC):
    """An ordered, two-way message channel between a carrier and a gateway."""

    @property
    def full(self) -> bool:
        """Whether the sender should pause, because too much data is unsent or unconfirmed."""
        return False

    def unconfirmed(self) -> list[bytes]:
        """Return the batches of frames that may not have arrived."""
        return []

    @abstractmethod
    def send(self, kind: int, data: bytes | memoryview = b"") -> None:
        """Send a message of at most `BATCH` bytes."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection; both ends are notified soon."""


class LocalConnection(GatewayConnection):
    """The in-process connection of a job that runs at home.  `other` is the opposite end."""

    def __init__(self, ours: Listener, theirs: Listener, other: LocalConnection | None = None) -> None:
        self._ours, self._theirs = ours, theirs
        self._closed = False
        self.other: LocalConnection = other or LocalConnection(theirs, ours, self)

    def send(self, kind: int, data: bytes | memoryview = b"") -> None:
        if not self._closed:
            self._theirs.heard(self.other, kind, memoryview(data))

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            asyncio.get_running_loop().call_soon(self._ours.lost, self)
            self.other.close()


class SealedConnection(GatewayConnection):
    """The encrypted connection between a job's runner and its home, on an already authenticated socket."""

    def __init__(self, sock: socket.socket, ciphers: tuple[Frames, Frames], listener: Listener) -> None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _OPTIONS.items():
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
        self._out, self._in = ciphers
        self._listener = listener
        self._kept: deque[bytes] = deque()
        self._kept_bytes = self._got = self._got_bytes = 0
        self._confirming = False
        room = 2 * (HEADER.size + BATCH + TAG)
        self._stream = Stream(sock, room, self._take, lambda: listener.lost(self), listener.regulate)
        self._stream.read(True)

    @property
    def full(self) -> bool:
        return bool(self._stream.unsent) or self._kept_bytes > _WINDOW or self._stream.closed

    def unconfirmed(self) -> list[bytes]:
        return list(self._kept)

    def send(self, kind: int, data: bytes | memoryview = b"") -> None:
        if max(len(self._stream.unsent), self._kept_bytes) > _MOST_KEPT:  # the other end asks and never reads
            self.close()
        elif kind == FRAMES:
            self._kept.append(bytes(data))
            self._kept_bytes += len(data)
        self._stream.write(self._out.seal(kind, data))

    def close(self) -> None:
        self._stream.close()

    def _take(self, data: memoryview) -> int:
        at = 0
        try:
            while at + HEADER.size <= len(data) and not self._stream.closed:
                length, kind = HEADER.unpack_from(data, at)
                if length > BATCH:
                    raise RemoteProtocolError("a message that is too long")
                if (end := at + HEADER.size + length + TAG) > len(data):
                    break
                self._in.open(kind, data[at + HEADER.size : end], _PLAIN[:length])
                self._heard(kind, _PLAIN[:length])
                at = end
        except RemoteProtocolError, TransferError:
            self.close()
        return at

    def _heard(self, kind: int, data: memoryview) -> None:
        if kind == GOT:
            for _ in range(min(int.from_bytes(data[:4]), len(self._kept))):
                self._kept_bytes -= len(self._kept.popleft())
            self._listener.regulate()
            return
        self._listener.heard(self, kind, data)
        if kind == FRAMES:
            self._got += 1
            self._got_bytes += len(data)
            if self._got_bytes >= _WINDOW // 4:
                self._confirm()
            elif not self._confirming:
                self._confirming = True
                asyncio.get_running_loop().call_later(_CONFIRM_S, self._confirm_late)

    def _confirm_late(self) -> None:
        self._confirming = False
        self._confirm()

    def _confirm(self) -> None:
        self.send(GOT, self._got.to_bytes(4))
        self._got = self._got_bytes = 0


async def dial(ticket: HomeDoor, listener: Listener) -> GatewayConnection:
    """Connect to a gateway on another node; raises OSError."""
    with socket.socket(socket.AF_INET6 if ":" in ticket.host else socket.AF_INET) as sock:
        sock.setblocking(False)
        async with asyncio.timeout(GREET_S):
            await asyncio.get_running_loop().sock_connect(sock, (ticket.host, ticket.port))
        return await knock(sock, ticket, listener)


async def knock(sock: socket.socket, ticket: HomeDoor, listener: Listener) -> GatewayConnection:
    """Authenticate a socket to the job's home and wrap it; raises OSError.  The caller closes `sock`."""
    nonce = secrets.token_bytes(_NONCE)
    async with asyncio.timeout(GREET_S):
        await asyncio.get_running_loop().sock_sendall(sock, ticket.door + nonce)
        ciphers = await _prove_key(sock, ticket, nonce + await read_exactly(sock, _NONCE), _TO_HOME)
    return SealedConnection(sock.dup(), ciphers, listener)


async def greet(sock: socket.socket, find: Callable[[bytes], HomeDoor]) -> tuple[HomeDoor, tuple[Frames, Frames]]:
    """Authenticate a carrier by its ticket and key; raises OSError, as `find` does for an unknown ticket."""
    async with asyncio.timeout(GREET_S):
        first, nonce = await read_exactly(sock, 2 * _NONCE), secrets.token_bytes(_NONCE)
        ticket = find(first[:_NONCE])
        await asyncio.get_running_loop().sock_sendall(sock, nonce)
        return ticket, await _prove_key(sock, ticket, first[_NONCE:] + nonce, _TO_JOB)


async def _prove_key(sock: socket.socket, ticket: HomeDoor, nonces: bytes, way: int) -> tuple[Frames, Frames]:
    key = hashlib.blake2b(nonces, digest_size=32, key=ticket.key, person=b"omview-net-1").digest()
    out, back = Frames(key, ticket.door, way), Frames(key, ticket.door, 1 - way)
    await asyncio.get_running_loop().sock_sendall(sock, bytes(out.seal(HELLO, b"")))
    hello = memoryview(await read_exactly(sock, HEADER.size + TAG))
    try:
        back.open(HELLO, hello[HEADER.size :], _PLAIN[:0])
    except TransferError:
        raise ConnectionError("the other end has another key") from None
    return out, back
