"""One view, as its server sees it."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections import deque
from collections.abc import Callable

import msgspec

from omcore.files.home_channel import Session
from omcore.files.service import wire
from omcore.files.service.process import in_thread

_MOST_OWED = 128 << 20
"""Requests are not read while they and their answers may take more memory than this."""
_decode = msgspec.msgpack.Decoder(wire.Request).decode


def _cost(request: wire.Request) -> int:
    match request.call:
        case wire.Read(size=size):
            return size + 1024
        case wire.Write(data=data):
            return 2 * len(data) + 1024
        case wire.Fetch():
            return wire.MOST_FETCHED
        case wire.List() | wire.Scan() | wire.SetAttribute():
            return wire.BLOCK
    return 1 << 14


class Peer:
    """A session with a view.  Sending never blocks, so a slow node delays no other."""

    def __init__(self, door: bytes, name: bytes) -> None:
        self._socket, theirs = socket.socketpair()
        self.door, self.session = door, Session(name, theirs)
        self.admitted = 0  # the last request that may have been carried out
        self.ended = False
        self._owed = 0
        self._out: deque[memoryview] = deque()
        self._changed = threading.Condition()

    def run(self, dispatch: Callable[[Peer, wire.Request], None]) -> None:
        """Pass on requests until the session ends, or a request is invalid."""
        in_thread(self._relay)
        in_thread(self._write)
        buffer = bytearray()
        with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
            while data := self._socket.recv(1 << 18):
                buffer += data
                for body in wire.unframe(buffer):
                    request = _decode(body)
                    with self._changed:
                        self._changed.wait_for(lambda: self._owed < _MOST_OWED or self.ended)
                        self._owed += _cost(request)
                    if not self.ended:
                        dispatch(self, request)
        self.end()
        with self._changed:
            self._socket.close()

    def _relay(self) -> None:
        with contextlib.closing(self.session):
            self.session.run()

    def end(self) -> None:
        """End the session.  No request of it is begun any more."""
        with self._changed:
            self.ended = True
            self._changed.notify_all()
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)
        self.session.attach(None)

    def answer(self, request: wire.Request, answer: wire.Answer) -> None:
        """Answer a request."""
        self.send(msgspec.structs.replace(answer, serial=request.serial), paid=_cost(request))

    def send(self, news: wire.News, paid: int = 0) -> None:
        """Send something, after all that was sent before."""
        data = memoryview(wire.frame(news))
        with self._changed:
            if not self._out and not self.ended:
                with contextlib.suppress(OSError):
                    data = data[self._socket.send(data, socket.MSG_DONTWAIT) :]
            if data and not self.ended:
                self._out.append(data)
            if data or self._owed >= _MOST_OWED:
                self._changed.notify_all()
            self._owed += len(data) - paid

    def _write(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                with self._changed:
                    self._changed.wait_for(lambda: self._out or self.ended)
                if self.ended:
                    return
                self._socket.sendall(self._out[0])
                with self._changed:
                    self._owed -= len(self._out.popleft())
                    self._changed.notify_all()
