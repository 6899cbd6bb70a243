"""The view's requests to home.  A broken connection is the channel's business; a new server is `recovery.py`'s."""

from __future__ import annotations

import errno
import itertools
import os
import secrets
import socket
import threading
from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from omcore.files.home_channel import Broken, SealedConnection, Session
from omcore.files.service import doors, wire
from omcore.files.service.process import in_thread
from omcore.files.service.view.guests import Guest
from omcore.files.service.view.loop import Future, Loop, finished, guarded
from omcore.files.service.window import WINDOW, cost
from omcore.shim.view_calls import Admit

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.05, 2.0
_turns = itertools.count()
_decode = msgspec.msgpack.Decoder(wire.News).decode


class Asked(Future[wire.Answer]):
    """A request that home has not answered yet."""

    __slots__ = ("call", "depth", "guest", "is_owed", "sent", "turn", "urgent", "volume")

    def __init__(self, volume: int, call: wire.Call, guest: Guest | None, urgent: bool) -> None:
        super().__init__()
        self.volume, self.call, self.guest, self.urgent = volume, call, guest, urgent
        self.sent, self.depth, self.turn = False, 0, next(_turns)
        self.is_owed = self.changes  # barriers wait for it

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

    def __init__(self, loop: Loop, door: bytes, has_pods: Callable[[], bool]) -> None:
        self._loop, self._door = loop, door
        self._has_pods = has_pods
        self.route: Admit | None = None
        self.asked: dict[int, Asked] = {}
        self.ready, self.session = False, b""
        self.trips = self.requests = self.fetched_bytes = 0
        self.handle_numbers = itertools.count(1)  # for open files and directories
        self._serial, self._writing = 0, False
        self._session: Session | None = None
        self._costs = Counter[int]()  # by volume, of the requests that are under way
        self._held: dict[int, deque[int]] = {}  # by volume, those that wait for room in its window
        self._retry, self._pause_s, self._other_way = threading.Event(), _FIRST_PAUSE_S, False
        self._tick()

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
        if self._session is None:
            self._begin()
        return asked

    async def await_writes(self, guest: Guest) -> None:
        """Wait until home has answered a guest's writes.  Call it before a change that destroys data.

        If one of them fails, the guest is lost by then, and `ask` refuses that change.
        """
        await finished(self.writes_of(guest))

    def writes_of(self, guest: Guest) -> list[Asked]:
        """Return a guest's unanswered writes."""
        return [asked for asked in self.asked.values() if asked.guest is guest and isinstance(asked.call, wire.Write)]

    def _submit(self, asked: Asked, its_turn: bool = False) -> None:
        """Serials count in the order of sending, so a request that has waited gets a new one."""
        self._serial += 1
        self.asked[self._serial] = asked
        if self._session is None or not (self.ready or asked.urgent):
            return
        has_room = self._costs[asked.volume] < WINDOW and asked.volume not in self._held
        if not (has_room or its_turn or asked.urgent):
            self._held.setdefault(asked.volume, deque()).append(self._serial)
            return
        asked.sent, asked.depth = True, self.trips + 1
        self.requests += 1
        self._costs[asked.volume] += cost(asked.call)
        call: Any = asked.call  # the union of a request lists every kind
        request = wire.Request(self._serial, asked.volume, asked.guest.grant if asked.guest else "", call)
        self._session.kept += wire.frame(request)
        if not self._writing:
            self._tell()

    def _make_room(self, answered: Asked) -> None:
        volume = answered.volume
        self._costs[volume] -= cost(answered.call)
        while (held := self._held.get(volume)) and self._costs[volume] < WINDOW:
            self._submit(self.asked.pop(held.popleft()), its_turn=True)
            if not held:
                del self._held[volume]

    def resume(self) -> None:
        """Send all that has waited for recovery, in its order, unless its job is lost."""
        waiting = [(serial, asked) for serial, asked in self.asked.items() if not asked.urgent]
        waiting.sort(key=lambda one: one[1].turn)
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
        self.session = secrets.token_bytes(16)
        self._session = Session(self.session)
        in_thread(self._connect, self.session, False)
        self.begun()

    def _connect(self, session: bytes, failed: bool) -> None:
        """In a thread, of which there is one whenever a session has no connection."""
        while True:
            if failed:
                # Home turns a view without jobs away.  A call back then would make the engine take its port for closed.
                self._other_way = self._has_pods() and not self._other_way
                self._retry.wait(self._pause_s)
                self._pause_s = min(_LONGEST_PAUSE_S, self._pause_s * 2)
            self._retry.clear()
            if route := self.route:
                connect = partial(socket.create_connection, (route.host, route.port), doors.CALLER_S)
                if route.engine and route.closed != self._other_way:
                    connect = partial(doors.request_call_back, route.engine, self._door)
                if line := doors.knock(connect, self._door, session, route.key):
                    self._loop.post(partial(self._connected, line))
                    return
            failed = True

    def _connected(self, line: SealedConnection) -> None:
        assert self._session is not None
        self._session.begin(line)
        self._loop.watch(line.sock.fileno(), self._turn)
        self._tell()

    def _disconnect(self, session: Session) -> None:
        if session.line is not None:
            self._loop.unwatch(session.line.sock.fileno())
        self._writing = False
        if session.greeted:
            self._pause_s = _FIRST_PAUSE_S

    def _broken(self, session: Session) -> None:
        self._disconnect(session)
        session.drop()
        in_thread(self._connect, session.name, not session.greeted)

    def _tick(self) -> None:
        self._loop.later(1.0, self._tick)
        self._tell()

    def _tell(self) -> None:
        if (session := self._session) is None or session.line is None:
            return
        try:
            session.tell()
        except Broken:
            if not session.over:
                self._broken(session)
            return
        if self._writing != session.has_more:
            self._writing = not self._writing
            self._loop.watch(session.line.sock.fileno(), self._turn, self._writing)

    def _turn(self) -> None:
        session = self._session
        assert session is not None
        try:
            session.hear()
        except Broken:
            if not session.over:
                self._broken(session)
        try:
            for body in wire.unframe(session.waiting):
                guarded(partial(self._heard, _decode(body)))
        except ValueError, msgspec.DecodeError:
            session.waiting.clear()
            session.over = True
        if session.over and session.line is not None:  # else with the connection that is being made
            self._ended(session)
        self._tell()

    def _heard(self, news: wire.News) -> None:
        if isinstance(news, wire.Recall):
            self.recalled(news)
        elif isinstance(news, wire.Durable):
            self.secured(news)
        elif asked := self.asked.pop(news.serial, None):
            self._make_room(asked)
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

    def _ended(self, session: Session) -> None:
        self._disconnect(session)
        session.close()
        self._session, self.ready, self.session = None, False, b""
        self._costs.clear()
        self._held.clear()
        for serial in [serial for serial, asked in self.asked.items() if asked.urgent]:
            self.asked.pop(serial).fail(wire.failure(errno.ECONNRESET))
        if self._session is None:
            self._begin()
