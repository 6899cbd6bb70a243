"""The frames of an image stream, and the connection that carries them (see docs/design/security.md).

The caller says `transfer 16 | stream u8`, then both sides send frames `length u32 | type u8 | ciphertext + tag`.
AES-256-GCM; key = BLAKE2b-256(transfer key, person "omview-bulk-1", stream u32 | direction u8); nonce = stream u32 |
counter u64, not sent; additional data = transfer | stream u32 | type u8 | length u32. The caller's first frame is
HELLO, the answer READY: so both have shown the key before the job is frozen. Then

    PATCH((offset u64, length u32)...) DATA  memory of a job that still runs, only if home says that both ends know it
    STORED(size u64)                         after the last PATCH; 0: forget them all.  See `ahead.py`
    GROWING(name) DATA... GROWN(size u64)    a file that is sent while CRIU still writes it; any number of these
    MANIFEST([[name, size]...]) DATA...      all other files end to end, in this order
    END(total u64, digest 32, extra)         answered by DONE

PACKED(size u32, zstd frame) may stand for any DATA where READY said "zstd"; empty DATA is a keepalive. The
digest is BLAKE2b-256 over the tags of all frames before END: it binds every byte without hashing 1 GB/s.
"""

from __future__ import annotations

import hashlib
import socket
import struct

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from omcore.errors import STREAM_CUT

HELLO, READY, MANIFEST, DATA, END, DONE, GROWING, GROWN, PACKED = range(1, 10)
PATCH, STORED = 12, 13
TO_DEST, TO_SOURCE = 0, 1
STREAM = 0
CHUNK = 256 * 1024  # plaintext and ciphertext stay in the cache of one core
MAX_EXTRA = 1280 * 1024  # relay state is at most 1 MiB
MAX_DATA = 1024 * 1024
LIMITS = {
    HELLO: 0,
    READY: 64,
    MANIFEST: 512 * 1024,
    DATA: MAX_DATA,
    END: 40 + MAX_EXTRA,
    DONE: 0,
    GROWING: 128,
    GROWN: 8,
    PACKED: MAX_DATA + 4,
    PATCH: 4096,
    STORED: 8,
}
TAG = 16
PLACE = struct.Struct(">QI")
HEADER = struct.Struct(">IB")


class TransferError(Exception):
    """A transfer failed; the message is shown to the user."""


class StreamCut(TransferError):
    """The peer has closed the connection, or has died."""


class Unanswered(TransferError):
    """The peer's port did not respond at all, as happens behind a firewall."""


class Frames:
    """Encrypts or decrypts the frames in one direction of an image stream.  The nonce counts frames and is not sent."""

    def __init__(self, key: bytes, transfer: bytes, direction: int) -> None:
        label = struct.pack(">IB", STREAM, direction)
        self._cipher = AESGCM(hashlib.blake2b(label, digest_size=32, key=key, person=b"omview-bulk-1").digest())
        self._prefix = transfer + struct.pack(">I", STREAM)
        self._counter = 0
        self._frame = memoryview(bytearray(0))  # grows to the largest frame sealed, once
        self.digest = hashlib.blake2b(digest_size=32, person=b"omview-bulk-sum")

    def _next(self, kind: int, length: int) -> tuple[bytes, bytes]:
        nonce = struct.pack(">IQ", STREAM, self._counter)
        self._counter += 1
        return nonce, self._prefix + struct.pack(">BI", kind, length)

    def _room(self, length: int) -> memoryview:
        if length > len(self._frame):
            self._frame = memoryview(bytearray(length))
        return self._frame[:length]

    def seal(self, kind: int, plain: bytes | memoryview) -> memoryview:
        """Encrypt `plain` and return the frame, which is valid until the next call."""
        length = len(plain)
        frame = self._room(HEADER.size + length + TAG)
        HEADER.pack_into(frame, 0, length, kind)
        nonce, bound = self._next(kind, length)
        self._cipher.encrypt_into(nonce, plain, bound, frame[HEADER.size :])
        self.digest.update(frame[-TAG:])
        return frame

    def open(self, kind: int, sealed: memoryview, plain: memoryview) -> None:
        """Decrypt a frame into `plain`, which is `TAG` bytes shorter.  Raises TransferError if it was altered."""
        nonce, bound = self._next(kind, len(plain))
        try:
            self._cipher.decrypt_into(nonce, sealed, bound, plain)
        except InvalidTag:
            raise TransferError("the stream was altered, or is not the one that was agreed") from None
        self.digest.update(sealed[-TAG:])


class TransferConnection:
    """A TCP connection that sends and receives the encrypted frames of one transfer."""

    def __init__(self, connection: socket.socket, out: Frames, back: Frames, stall_s: float) -> None:
        self._socket = connection
        self._out = out
        self.back = back
        self._sealed, self._plain = bytearray(TAG), bytearray(0)  # grow to the largest frame received
        connection.setblocking(True)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _timeval(stall_s))
        self.patience(stall_s)

    def patience(self, seconds: float) -> None:
        """Set the connection's read timeout."""
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _timeval(seconds))

    def send(self, kind: int, plain: bytes | memoryview = b"") -> None:
        """Send one frame."""
        try:
            self._socket.sendall(self._out.seal(kind, plain))
        except BlockingIOError:
            raise TransferError("the other end has stopped reading") from None
        except ConnectionError:
            raise StreamCut(STREAM_CUT) from None

    def receive(self, *kinds: int) -> tuple[int, memoryview]:
        """Return the next frame, which must be one of `kinds`; the content is valid until the next call."""
        header = bytearray(HEADER.size)
        self._fill(memoryview(header))
        length, kind = HEADER.unpack(header)
        if kind not in kinds or length > LIMITS[kind]:
            raise TransferError("received an unexpected frame")
        if length > len(self._plain):
            self._sealed, self._plain = bytearray(length + TAG), bytearray(length)
        sealed, plain = memoryview(self._sealed)[: length + TAG], memoryview(self._plain)[:length]
        self._fill(sealed)
        self.back.open(kind, sealed, plain)
        return kind, plain

    def _fill(self, view: memoryview) -> None:
        while view:
            try:
                count = self._socket.recv_into(view, 0, socket.MSG_WAITALL)
            except BlockingIOError:
                raise TransferError("the transfer has stalled") from None
            except ConnectionError:
                raise StreamCut(STREAM_CUT) from None
            if count == 0:
                raise StreamCut(STREAM_CUT)
            view = view[count:]


def _timeval(seconds: float) -> bytes:
    return struct.pack("@ll", int(seconds), int(seconds % 1 * 1e6))
