"""Sends one request to the engine's control socket and returns its answers, without the cost of `omcore.client`.

Requests and answers are dictionaries with the fields of their classes in `omcore.protocol.requests`.
"""

from __future__ import annotations

import _socket  # `socket` would load `selectors`
import os
import time
from struct import Struct
from typing import Any
lazy import asyncio

from msgspec import msgpack

from omcore import __version__, errors
from omcore.common import engine_socket, raw_text, releases
from omcore.errors import EngineUnreachable, NotTrusted, OmError, Refused, UsageError
lazy from omcore.engine.launch import connect_or_start

KINDS = {"Hello": 1, "Done": 31, "Failed": 32, "SubmitBatch": 202, "AskBatches": 204, "SteerBatch": 206}
LONGEST_REQUEST = 4 * 1024 * 1024
ANSWER_S = 120.0
_HEAD, _CREDENTIALS = Struct(">II"), Struct("3i")
_MOST_HANG_UPS = 5  # an engine that cannot read a request hangs up every time


class NoEngine(EngineUnreachable):
    """No engine runs here, and none is about to."""


def ask(kind: str, request: dict[str, object], may_repeat: bool = True) -> list[dict[str, Any]]:
    """Return the answers to a request; wait for an engine that restarts.

    `may_repeat`: it does no harm if the request is carried out twice.
    """
    frame = _frame(1, kind, request)
    deadline, hang_ups = time.monotonic() + engine_socket.PATIENCE_S, 0
    while True:
        if (sock := _greeted(new_work=kind == "SubmitBatch")) is not None:
            try:
                sock.sendall(frame)
                return _answers(sock)
            except OSError as error:
                hang_ups += 1
                if not may_repeat or hang_ups == _MOST_HANG_UPS or isinstance(error, TimeoutError):
                    text = "The engine has not answered; it may have carried out the request."
                    hint = "Look with squeue."
                    raise EngineUnreachable(text, hint) from error
            finally:
                sock.close()
        elif not any(map(engine_socket.is_expected, engine_socket.sockets())):
            raise NoEngine("No engine runs here.", "Start one: omview serve --daemon")
        elif time.monotonic() > deadline:
            text = f"The engine did not answer within {engine_socket.PATIENCE_S:.0f} s."
            raise EngineUnreachable(text, "Try again. On the machine where you submit: omview doctor")
        time.sleep(engine_socket.AGAIN_S)


def start() -> None:
    """Start an engine in the background, as `omview run` does."""

    async def connect() -> None:
        await (await connect_or_start()).close()

    asyncio.run(connect())


def _greeted(new_work: bool) -> _socket.socket | None:
    """Return a connection on which an engine has answered the greeting; None if none has.

    Raises `Refused` for `new_work` if that engine is of an older release.
    """
    for path in engine_socket.sockets():
        sock = _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
        try:
            sock.connect(path)
            sock.settimeout(ANSWER_S)  # with a timeout, `connect` would fail while the engine's backlog is full
            _check_user(sock, path)
            sock.sendall(_frame(0, "Hello", {}))
            version = msgpack.decode(_read(sock)[1:]).get("version", "")
        except OSError:
            sock.close()
            continue
        if new_work and releases.rank(version) < releases.rank(__version__):
            sock.close()
            raise Refused(f"The engine of omview {version} still runs.", "To replace it: omview serve --restart")
        return sock
    return None


def _check_user(sock: _socket.socket, path: str) -> None:
    _, uid, _ = _CREDENTIALS.unpack(sock.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, _CREDENTIALS.size))
    if uid not in (os.getuid(), 0) and path != engine_socket.IN_JOB:
        raise NotTrusted(f"{path} is served by uid {uid}, not by you.", f"Remove it: rm {path}")


def packed(request: dict[str, object]) -> bytes:
    """Encode a request, whose file names and arguments may have any encoding."""
    return msgpack.encode(raw_text.in_every_string(request, raw_text.carried))


def _frame(number: int, kind: str, request: dict[str, object]) -> bytes:
    body = bytes([KINDS[kind]]) + packed(request)
    if len(body) > LONGEST_REQUEST:
        raise UsageError("The request is larger than 4 MiB.", "Name fewer jobs or indexes at a time.")
    return _HEAD.pack(len(body), number) + body


def _answers(sock: _socket.socket) -> list[dict[str, Any]]:
    found = []
    while (body := _read(sock))[0] != KINDS["Done"]:
        found.append(msgpack.decode(body[1:]))
    return found


def _read(sock: _socket.socket) -> bytes:
    """Return the next frame's kind and content; raise the error if it is `Failed`."""
    length, _ = _HEAD.unpack(_exactly(sock, _HEAD.size))
    body = _exactly(sock, length)
    if body[0] == KINDS["Failed"]:
        failed = msgpack.decode(body[1:])
        kind = getattr(errors, failed["kind"], OmError)
        raise kind(failed["text"], failed.get("hint", ""))
    return body


def _exactly(sock: _socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (more := sock.recv(size - len(data))):
            raise ConnectionResetError
        data += more
    return data
