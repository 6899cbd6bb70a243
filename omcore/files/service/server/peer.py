"""One view, as its server sees it."""

from __future__ import annotations

import contextlib
import os
import select
import threading
from collections.abc import Callable

import msgspec

from omcore.files.home_channel import Broken, SealedConnection, Session
from omcore.files.service import wire
from omcore.files.service.window import WINDOW, cost

_MOST_OWED = 5 * WINDOW
"""No request is begun while those before it and their answers may take more memory than this."""
_decode = msgspec.msgpack.Decoder(wire.Request).decode


class Peer:
    """A session with a view.  Any thread may send, and that never blocks, so a slow node delays no other."""

    def __init__(self, door: bytes, name: bytes) -> None:
        self.door, self.name = door, name
        self.admitted = 0  # the last request that may have been carried out
        self.volumes: set[int] = set()  # that it has asked about
        self.ended = False
        self._session, self._lock = Session(name), threading.Lock()
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._attached: list[SealedConnection] = []
        self._owed, self._is_writing = 0, False

    def attach(self, line: SealedConnection) -> None:
        """Continue the session on a new connection.  Raises Broken if it has ended."""
        with self._lock:
            if self.ended:
                raise Broken
            self._attached.append(line)
            os.eventfd_write(self._wake, 1)

    def run(self, dispatch: Callable[[Peer, wire.Request], None]) -> None:
        """Pass on requests until the session ends, or a request is invalid."""
        session = self._session
        with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
            while not self.ended and not session.over:
                self._turn()
                bodies = wire.unframe(session.waiting)
                while not self._is_full() and not self.ended and (body := next(bodies, None)) is not None:
                    request = _decode(body)
                    with self._lock:
                        self._owed += cost(request.call)
                    dispatch(self, request)
        with self._lock:
            self.ended = True
            session.close()
            for line in self._attached:
                line.sock.close()
            os.close(self._wake)

    def _is_full(self) -> bool:
        return self._owed + len(self._session.kept) >= _MOST_OWED

    def _turn(self) -> None:
        session, poll = self._session, select.poll()
        poll.register(self._wake, select.POLLIN)
        with self._lock:
            self._is_writing, reads = session.has_more, len(session.waiting) <= wire.MOST_FRAME
            if session.line and (reads or self._is_writing):
                poll.register(session.line.sock, reads * select.POLLIN | self._is_writing * select.POLLOUT)
        ready = dict(poll.poll(1000))
        with self._lock:
            if ready.pop(self._wake, 0):
                os.eventfd_read(self._wake)
            while self._attached:
                session.begin(self._attached.pop(0))
            try:
                if reads and any(events != select.POLLOUT for events in ready.values()):
                    session.hear()
                session.tell()
            except Broken:
                session.drop()

    def end(self) -> None:
        """End the session.  No request of it is begun any more."""
        with self._lock:
            if not self.ended:
                self.ended = True
                os.eventfd_write(self._wake, 1)

    def answer(self, request: wire.Request, answer: wire.Answer) -> None:
        """Answer a request."""
        self.send(msgspec.structs.replace(answer, serial=request.serial), paid=cost(request.call))

    def send(self, news: wire.News, paid: int = 0) -> None:
        """Send something, after all that was sent before."""
        data, session = wire.frame(news), self._session
        with self._lock:
            if self.ended:
                return
            was_full = self._is_full()
            self._owed -= paid
            session.kept += data
            with contextlib.suppress(Broken):  # `run` finds that too
                session.tell()
            if was_full or (session.has_more and not self._is_writing):
                os.eventfd_write(self._wake, 1)
