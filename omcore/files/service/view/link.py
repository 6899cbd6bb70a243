"""The view's requests to home.  A broken connection is the channel's business; a new server is `recovery.py`'s."""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import socket
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from omcore.files.home_channel import Session
from omcore.files.service import doors, wire
from omcore.files.service.process import in_thread
from omcore.files.service.view.guests import Guest
from omcore.files.service.view.loop import Future, Loop, guarded
from omcore.shim.view_calls import Admit

_decode = msgspec.msgpack.Decoder(wire.News).decode


class Asked(Future[wire.Answer]):
    """A request that home has not answered yet."""

    __slots__ = ("call", "depth", "guest", "sent", "urgent", "volume")

    def __init__(self, volume: int, call: wire.Call, guest: Guest | None, urgent: bool) -> None:
        super().__init__()
        self.volume, self.call, self.guest, self.urgent = volume, call, guest, urgent
        self.sent, self.depth = False, 0

    @property
    def changes(self) -> bool:
        """Whether it changes a file."""
        call = self.call
        return isinstance(call, wire.Change) or (isinstance(call, wire.Open) and bool(call.flags & os.O_TRUNC))


class Link:
    """One session with home after another.  Until a session is `ready`, only the urgent requests of recovery go out."""

    recalled: Callable[[wire.Recall], None]
    secured: Callable[[wire.Durable], None]
    begun: Callable[[], object]

    def __init__(self, loop: Loop, door: bytes) -> None:
        self._loop, self._door = loop, door
        self.route: Admit | None = None
        self.asked: dict[int, Asked] = {}
        self.ready, self.session = False, b""
        self.trips = self.requests = self.fetched_bytes = 0
        self._serial, self._writing = 0, False
        self._socket: socket.socket | None = None
        self._in, self._out = bytearray(), bytearray()
        self._retry = threading.Event()

    def admit(self, route: Admit) -> None:
        """Take note of how home is reached, and try that now."""
        self.route = route
        self._retry.set()

    def ask(self, volume: int, call: wire.Call, guest: Guest | None = None, urgent: bool = False) -> Asked:
        """Send a request.  Those of one volume are carried out in order."""
        asked = Asked(volume, call, guest, urgent)
        if guest is not None and guest.lost:
            asked.fail(wire.failure(errno.EIO))
            return asked
        self._submit(asked)
        if self._socket is None:
            self._begin()
        return asked

    def _submit(self, asked: Asked) -> None:
        self._serial += 1
        self.asked[self._serial] = asked
        if self.ready or asked.urgent:
            asked.sent, asked.depth = True, self.trips + 1
            self.requests += 1
            grant = asked.guest.grant if asked.guest else ""
            call: Any = asked.call  # the union of a request lists every kind
            self._out += wire.frame(wire.Request(self._serial, asked.volume, grant, call))
            if not self._writing:
                self._flush()

    def resume(self) -> None:
        """Send all that has waited for recovery, in its order, unless its job is lost."""
        waiting = [(serial, asked) for serial, asked in self.asked.items() if not asked.urgent]
        self.ready, refused = True, []
        for serial, asked in waiting:
            del self.asked[serial]
            if asked.guest and asked.guest.lost:
                refused.append(asked)
            else:
                self._submit(asked)
        for asked in refused:
            asked.fail(wire.failure(errno.EIO))

    def _begin(self) -> None:
        self._socket, theirs = socket.socketpair()
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, wire.BLOCK)
        self.session, self._writing = secrets.token_bytes(16), False
        self._loop.watch(self._socket.fileno(), self._turn)
        in_thread(self._carry, Session(self.session, theirs))
        self.begun()

    def _carry(self, session: Session) -> None:
        """In a thread: keep a session connected until home ends it, or does not know it."""
        pause, other_way = 0.05, False
        with contextlib.closing(session):
            while not session.over and not session.gone and (route := self.route):
                self._retry.clear()
                connect = partial(socket.create_connection, (route.host, route.port), doors.CALLER_S)
                if route.engine and route.closed != other_way:
                    connect = partial(doors.request_call_back, route.engine, self._door)
                if line := doors.knock(connect, self._door, session.name, route.key):
                    session.begin(line)
                    session.run(until_disconnected=True)
                if line and session.greeted:
                    pause = 0.05
                elif not session.gone:
                    other_way = not other_way
                    self._retry.wait(pause)
                    pause = min(2.0, pause * 2)

    def _flush(self) -> None:
        if self._socket is not None:
            with contextlib.suppress(OSError):  # reading finds the end
                del self._out[: self._socket.send(self._out)]
            if self._writing != bool(self._out):
                self._writing = bool(self._out)
                self._loop.watch(self._socket.fileno(), self._turn, self._writing)

    def _turn(self) -> None:
        assert self._socket is not None
        if self._out:
            self._flush()
        try:
            if not (data := self._socket.recv(1 << 18)):
                raise ConnectionError
            self._in += data
            for body in wire.unframe(self._in):
                guarded(partial(self._heard, _decode(body)))
        except BlockingIOError:
            return
        except (OSError, ValueError, msgspec.DecodeError):
            self._ended()

    def _heard(self, news: wire.News) -> None:
        if isinstance(news, wire.Recall):
            self.recalled(news)
        elif isinstance(news, wire.Durable):
            self.secured(news)
        elif asked := self.asked.pop(news.serial, None):
            if asked.awaited:
                self.trips = max(self.trips, asked.depth)
            self.fetched_bytes += len(news.data) if isinstance(asked.call, wire.Read) else 0
            if asked.guest and news.error == wire.FENCED:
                asked.guest.lose("its home has given this copy of it up")
                asked.fail(wire.failure(errno.EIO))
            elif news.error:
                asked.fail(wire.failure(news.error))
            else:
                if asked.guest and asked.changes:
                    asked.guest.unsafe[asked.volume] = news.serial
                asked.give(news)

    def _ended(self) -> None:
        assert self._socket is not None
        self._loop.unwatch(self._socket.fileno())
        self._socket.close()
        self._socket, self.ready, self.session = None, False, b""
        self._in, self._out = bytearray(), bytearray()
        for serial in [serial for serial, asked in self.asked.items() if asked.urgent]:
            self.asked.pop(serial).fail(wire.failure(errno.ECONNRESET))
        if self._socket is None:
            self._begin()
