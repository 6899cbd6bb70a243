"""The connection of an image stream, inside a transfer worker.

The source dials.  If it cannot get through, it listens and the destination calls back.  That call opens with a greeting
under a key of its own; after it the stream is the same, whoever dialled.
"""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import queue
import selectors
import socket
import time
from typing import Any

from omcore.common.listen import listen_first
from omcore.shim.ahead.protocol import MEMORY_SOCKET
from omcore.transfer.frames import HEADER, HELLO, STREAM, TAG, TO_DEST, Frames, TransferError, Unanswered
from omcore.transfer.reports import Say

Lines = queue.Queue[dict[str, Any]]

CONNECT_S = 3.5
"""The connect timeout.  Trying both directions must end before the destination gives up, so the source learns why."""
_LOOK_S = 0.05
_FIRST_BYTES = 16 + 1 + HEADER.size + TAG  # what a caller must say within five seconds
_CALLERS = 8
_CALLER_S = 5.0


def listen(task: dict[str, Any], say: Say) -> socket.socket:
    """Listen on the task's address, and report the port to the engine."""
    listener = listen_first(task["listen"][0], task.get("ports", ()), _CALLERS)
    say("port", port=listener.getsockname()[1])
    return listener


def listen_for_pod(directory: int) -> socket.socket:
    """Listen among the images for the pod that gives or takes the memory of a streamed move."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(f"/proc/self/fd/{directory}/{MEMORY_SOCKET}")
    listener.listen(1)
    return listener


def to_destination(task: dict[str, Any], transfer: bytes, secret: bytes, say: Say) -> socket.socket:
    """Connect to the destination, or wait for it to connect here if the task has a "listen" address."""
    if "listen" not in task:
        return _dial(*task["address"])
    with listen(task, say) as listener:
        return wait_for_caller(listener, transfer, _back_key(secret), task["wait_s"], Lines())[0]


def _dial(host: str, port: int) -> socket.socket:
    try:
        return socket.create_connection((host, port), timeout=CONNECT_S)
    except OSError as error:
        kind = TransferError if isinstance(error, ConnectionRefusedError) else Unanswered
        raise kind(f"{host}:{port} does not answer: {error.strerror or error}") from None


def _call_back(address: tuple[str, int], transfer: bytes, secret: bytes) -> socket.socket:
    connection = _dial(*address)
    connection.sendall(transfer + bytes([STREAM]) + Frames(_back_key(secret), transfer, TO_DEST).seal(HELLO, b""))
    return connection


def _back_key(secret: bytes) -> bytes:
    return hashlib.blake2b(digest_size=32, key=secret, person=b"omview-bulk-back").digest()


def wait_for_caller(
    listener: socket.socket, transfer: bytes, secret: bytes, wait_s: float, lines: Lines
) -> tuple[socket.socket, Frames]:
    """Return the first connection that proves the transfer's ID and key; others are dropped within five seconds.

    `lines` holds the engine's messages, which may name an address that this end should connect to.
    """
    deadline = time.monotonic() + wait_s
    callers: dict[socket.socket, tuple[float, bytearray]] = {}
    listener.setblocking(False)
    with selectors.DefaultSelector() as selector:
        selector.register(listener, selectors.EVENT_READ)

        def drop(caller: socket.socket) -> None:
            selector.unregister(caller)
            del callers[caller]
            caller.close()

        def take(caller: socket.socket) -> None:
            if len(callers) >= _CALLERS:
                drop(next(iter(callers)))  # the oldest, because a legitimate peer sends its greeting at once
            caller.setblocking(False)
            callers[caller] = (time.monotonic() + _CALLER_S, bytearray())
            selector.register(caller, selectors.EVENT_READ)

        while (left := deadline - time.monotonic()) > 0:
            if not lines.empty():
                with contextlib.suppress(TransferError, OSError):  # the source reports the failure, with a hint
                    take(_call_back(lines.get()["call"], transfer, secret))
            for key, _ in selector.select(min(left, _LOOK_S)):
                if key.fileobj is listener:
                    take(listener.accept()[0])
                    continue
                if not isinstance(key.fileobj, socket.socket) or key.fileobj not in callers:  # dropped a moment ago
                    continue
                caller = key.fileobj
                said = callers[caller][1]
                if not _hear(caller, said, transfer):
                    drop(caller)
                elif len(said) == _FIRST_BYTES:
                    back = Frames(secret, transfer, TO_DEST)
                    if _is_hello(said, back):
                        selector.unregister(caller)
                        del callers[caller]
                        for other in tuple(callers):
                            drop(other)
                        return caller, back
                    drop(caller)
            now = time.monotonic()
            for caller in [c for c, (until, _) in callers.items() if until < now]:
                drop(caller)
        for caller in tuple(callers):
            drop(caller)
    raise TransferError(f"no connection arrived within {wait_s:g} s")


def _hear(caller: socket.socket, said: bytearray, transfer: bytes) -> bool:
    try:
        piece = caller.recv(_FIRST_BYTES - len(said))
    except OSError:
        return False
    said += piece
    expected = (transfer + bytes([STREAM]))[: len(said)]
    return bool(piece) and hmac.compare_digest(bytes(said[: len(expected)]), expected)


def _is_hello(said: bytearray, back: Frames) -> bool:
    length, kind = HEADER.unpack_from(said, 17)
    if length or kind != HELLO:
        return False
    try:
        back.open(HELLO, memoryview(said)[17 + HEADER.size :], memoryview(bytearray(0)))
    except TransferError:
        return False
    return True
