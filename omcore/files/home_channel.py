"""The channel between a node's view and the file server at home; `service/doors.py` begins its connections.

Bytes go both ways exactly once, whatever happens to connections: each end keeps what the other has not confirmed, and
a broken connection is reopened and resumes where it stopped. While there is none the job's reads and writes wait. When
home no longer knows the session, as after its reboot, the view begins another.

On the wire: the view says `door 16 | session 16 | nonce 16`, the other `nonce 16`; then frames `length u32 | type
u8 | ciphertext + tag`, AES-256-GCM, key = BLAKE2b-256(key, both nonces and direction), nonce = counter. HELLO tells
how many bytes came so far, DATA carries the next ones, ACK confirms, BYE ends the session, GONE: it is not known.
"""

from __future__ import annotations

import contextlib
import hashlib
import socket
import struct
import time

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

HELLO, DATA, ACK, PING, BYE, GONE = range(1, 7)
TO_HOME, TO_GUEST = 0, 1
_UNCONFIRMED = 2 << 20  # confirming each message would double the packets and the wake-ups
_AT_ONCE = 1 << 18  # bytes that are sealed or read in one go: they stay in the processor's cache
CHUNK = 64 << 10
PING_S, DEAD_S = 5.0, 20.0
_HEADER = struct.Struct(">IB")
OFFSET = struct.Struct(">Q")
_NONCE = struct.Struct(">4xQ")
_HEADER_BYTES, _TAG = _HEADER.size, 16


class Broken(Exception):
    """The connection has failed and must be discarded."""


class SealedConnection:
    """One authenticated connection: whole frames in and out, without blocking."""

    def __init__(self, sock: socket.socket, key: bytes, nonces: bytes, ours: int) -> None:
        self.sock = sock
        ciphers = [
            AESGCM(hashlib.blake2b(nonces + bytes([way]), digest_size=32, key=key, person=b"omview-home-1").digest())
            for way in (TO_HOME, TO_GUEST)
        ]
        self._encrypt, self._decrypt = ciphers[ours].encrypt, ciphers[1 - ours].decrypt
        self._sealed = self._opened = 0  # frames so far, which make the nonces
        self.out = bytearray()
        self._in = b""
        self.hello: int | None = None  # the offset in the client's HELLO, if the server has read it already
        self.heard = self.told = time.monotonic()
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setblocking(False)

    def seal(self, kind: int, plain: bytes) -> bytes:
        """Return the next frame, which the caller must send."""
        self._sealed += 1
        header = _HEADER.pack(len(plain), kind)
        return header + self._encrypt(_NONCE.pack(self._sealed), plain, header)

    def put(self, kind: int, plain: bytes | memoryview = b"") -> None:
        """Queue a frame."""
        self.out += self.seal(kind, bytes(plain))
        self.told = time.monotonic()

    def flush(self) -> None:
        """Send as much queued data as possible without blocking.  Raises Broken."""
        try:
            while self.out:
                del self.out[: self.sock.send(memoryview(self.out)[: 1 << 20])]
        except BlockingIOError:
            return
        except OSError as error:
            raise Broken from error

    def take(self) -> list[tuple[int, bytes]]:
        """Return the complete frames received so far.  Raises Broken at end of file or on an invalid frame."""
        try:
            data = self.sock.recv(_AT_ONCE)
        except BlockingIOError:
            return []
        except OSError as error:
            raise Broken from error
        return self.unseal(data)

    def unseal(self, data: bytes) -> list[tuple[int, bytes]]:
        """Return the frames that these received bytes complete.  Raises Broken for b"" or an invalid frame."""
        if not data:
            raise Broken
        self.heard = time.monotonic()
        data, start, frames = self._in + data, 0, []
        while (body := start + _HEADER_BYTES) <= len(data):
            length, kind = _HEADER.unpack(header := data[start:body])
            if length > CHUNK:
                raise Broken
            if (end := body + length + _TAG) > len(data):
                break
            self._opened += 1
            try:
                frames.append((kind, self._decrypt(_NONCE.pack(self._opened), data[body:end], header)))
            except InvalidTag:
                raise Broken from None
            start = end
        self._in = data[start:]
        return frames


class Session:
    """Carries bytes both ways exactly once, across reconnections.  Its owner polls `line`, and nothing here blocks."""

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.kept = bytearray()  # to be sent, or not yet confirmed by the other end
        self.base = 0  # offset of kept[0]
        self.sent = 0  # offset up to which data was sent on this connection
        self.received = 0
        self.confirmed = 0
        self.waiting = bytearray()  # received, for the owner to take
        self.line: SealedConnection | None = None
        self.greeted = False
        self.over = False  # the other end has ended this session, or does not know it

    @property
    def has_more(self) -> bool:
        """Whether `tell` should be called as soon as the connection takes more."""
        unsent = self.greeted and self.sent < self.base + len(self.kept)
        return self.line is not None and (unsent or bool(self.line.out))

    def close(self) -> None:
        """End the session.  If the other end does not hear that, it finds out when it connects again."""
        if self.line is not None:
            self.line.put(BYE)
            with contextlib.suppress(Broken):
                self.line.flush()
        self.drop()

    def begin(self, line: SealedConnection) -> None:
        """Resume the session on this connection."""
        self.drop()
        self.line, self.greeted = line, False
        line.put(HELLO, OFFSET.pack(self.received))
        self.confirmed = self.received
        if line.hello is not None:
            try:
                self._heard(HELLO, OFFSET.pack(line.hello))
            except Broken:
                self.drop()

    def drop(self) -> None:
        """Close the current connection; unacknowledged data is resent on the next one."""
        if self.line is not None:
            self.line.sock.close()
            self.line = None

    def hear(self) -> None:
        """Add what has arrived to `waiting`.  Raises Broken."""
        for kind, plain in self.line.take() if self.line else ():
            self._heard(kind, plain)

    def _heard(self, kind: int, plain: bytes) -> None:
        if kind == HELLO:
            (received,) = OFFSET.unpack(plain)
            self._confirm(received)
            self.sent, self.greeted = received, True
        elif kind == DATA:
            self.waiting += plain
            self.received += len(plain)
        elif kind == ACK:
            self._confirm(OFFSET.unpack(plain)[0])
        elif kind in (BYE, GONE):
            self.over = True

    def _confirm(self, offset: int) -> None:
        if not self.base <= offset <= self.base + len(self.kept):
            raise Broken  # it has what we never sent, or lacks what it had confirmed
        del self.kept[: offset - self.base]
        self.base = offset

    def tell(self) -> None:
        """Send some of `kept`, and what else is due.  Call it at least once a second.  Raises Broken."""
        if (line := self.line) is None:
            return
        now = time.monotonic()
        if now - line.heard > DEAD_S:
            raise Broken
        if self.greeted:
            while len(line.out) < _AT_ONCE and (size := min(CHUNK, self.base + len(self.kept) - self.sent)) > 0:
                start = self.sent - self.base
                line.put(DATA, memoryview(self.kept)[start : start + size])
                self.sent += size
            if self.received - self.confirmed >= (1 if now - line.told > PING_S else _UNCONFIRMED):
                line.put(ACK, OFFSET.pack(self.received))
                self.confirmed = self.received
        if now - line.told > PING_S:
            line.put(PING)
        line.flush()
