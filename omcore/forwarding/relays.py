"""Joins a worker's sockets with those that its deputy keeps.

A FUSE file cannot emulate all the calls that programs make on a socket.  So the worker has a real socket to the server,
which copies bytes both ways.  That reads ahead, so no other process of the job may share the socket.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import errno
import fcntl
import os
import select
import struct
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.forwarding import sockets
from omcore.forwarding.call_connection import OUT, RESULT, CallConnection, DeputyCall
from omcore.forwarding.worker_state import (
    LeavingSocket,
    SavedSocket,
    Settled,
)
from omcore.host.linux.net.tcp_queues import unacknowledged

_PIECE, _MOST_CARRIED = 64 << 10, 6 << 20
_AGAIN = (-errno.EINTR, -errno.EAGAIN)
_OPEN, _ENDS, _OVER = range(3)  # of one direction: its source has ended, and then its target has been told


class RelayedConnection:
    """A relayed connection.  `kept`: the deputy's descriptor; `inode`: the worker's socket; `fd`: its other end."""

    def __init__(self, line: CallConnection, kept: int, inode: int, fd: int, incoming: bytes, outgoing: bytes) -> None:
        self._line, self.kept, self._inode = line, kept, inode
        self.sock = _socket.socket(fileno=fd)
        self.sock.setblocking(False)
        self.calls: dict[str, DeputyCall] = {}
        self._incoming, self._outgoing, self._taken_back = bytearray(incoming), bytearray(outgoing), bytearray()
        self._in = self._out = _OPEN
        line.ask(DeputyCall("fcntl", kept, fcntl.F_SETFL, 0), lambda *_: None)

    @property
    def delivered(self) -> bool:
        """Whether the direction from the worker to the job is closed, with no data left to send."""
        return self._out == _OVER

    @property
    def over(self) -> bool:
        """Whether both directions of the relayed connection are closed."""
        return self._in == self._out == _OVER

    def events(self) -> int:
        """Return the poll events to wait for on the relay's socket; 0 for none."""
        events = select.POLLIN if self._out == _OPEN and len(self._outgoing) < _PIECE else 0
        return events | select.POLLOUT * bool(self._incoming) | select.POLLHUP * (self.delivered and not self.over)

    def advance(self, events: int = 0) -> None:
        """Relay as much data as possible without blocking; `events` are the poll results for `sock`."""
        if events and len(self._outgoing) < _PIECE:
            self._receive()
        if events & select.POLLHUP:
            self._drop_incoming()
        self._send()
        if self._outgoing:
            self._ask("out", self._written, "write", self.kept, data := bytes(self._outgoing[:_PIECE]), len(data))
        elif self._out == _ENDS:
            self._ask("out", self._shut, "shutdown", self.kept, _socket.SHUT_WR)
        if self._in == _OPEN and not self._incoming:
            self._ask("in", self._read, "read", self.kept, OUT, _PIECE)
        elif self._in == _OVER and self._out == _OPEN:  # until the job closes its socket, it may still read
            self._ask("in", self._shut, "poll", struct.pack("<i4x", self.kept), 1, -1)

    def _ask(self, way: str, then: Callable[[int, bytes], None], name: str, *arguments: int | bytes) -> None:
        def answered(result: int, data: bytes) -> None:
            del self.calls[way]
            if result not in _AGAIN:
                then(result, data)

        if way not in self.calls:
            self.calls[way] = DeputyCall(name, *arguments, back=RESULT if name == "read" else 0, blocks=True)
            self._line.ask(self.calls[way], answered)

    def _read(self, result: int, data: bytes) -> None:
        if self._in == _OPEN:
            self._incoming += data
            self._in = _OPEN if result > 0 else _ENDS

    def _written(self, result: int, _: bytes) -> None:
        if result < 0:
            self._shut(result, b"")
        del self._outgoing[: max(result, 0)]

    def _shut(self, *_: object) -> None:
        self._out = _OVER
        self._outgoing.clear()
        self._shut_local(_socket.SHUT_RD)

    def _shut_local(self, how: int) -> None:
        try:
            self.sock.shutdown(how)
        except OSError:
            return  # the worker has reset the connection

    def _drop_incoming(self) -> None:
        self._in = _OVER
        self._incoming.clear()

    def _receive(self) -> bool:
        if self._out != _OPEN:
            return False
        try:
            data = self.sock.recv(_PIECE)
        except BlockingIOError:
            return False
        except OSError:
            data = b""
        self._outgoing += data
        self._out = _OPEN if data else _ENDS
        return bool(data)

    def _send(self) -> None:
        self._incoming[:0], self._taken_back = self._taken_back, bytearray()
        try:
            while self._incoming:
                del self._incoming[: self.sock.send(self._incoming, _socket.MSG_NOSIGNAL)]
        except BlockingIOError:
            return
        except OSError:
            self._drop_incoming()
        if self._in == _ENDS:
            self._in = _OVER
            self._shut_local(_socket.SHUT_WR)

    def empty(self) -> bool:
        """Drain both ends of the stopped worker's connection into buffers; False while data is still in transit."""
        settled = True
        for _, _, theirs in pod_processes.borrow_sockets(sockets.find(pod_processes.pids(), [self._inode]).values()):
            if self._in != _OPEN or self._out != _OPEN:
                break
            settled = not unacknowledged(theirs.fileno()) and not unacknowledged(self.sock.fileno())
            while self._receive():
                continue
            try:
                while data := theirs.recv(_PIECE, _socket.MSG_DONTWAIT):
                    self._taken_back += data
            except OSError:
                continue  # it is empty
        return settled

    def saved(self) -> LeavingSocket | None:
        """Return what the next node's server needs.

        Call `empty` first.  Returns None if either direction is closed.
        """
        if self._in != _OPEN or self._out != _OPEN:
            return None
        return LeavingSocket(self._inode, self.kept, bytes(self._taken_back + self._incoming), bytes(self._outgoing))


class Relays:
    """A worker's socket relays."""

    def __init__(self, line: CallConnection, saved: list[SavedSocket]) -> None:
        self._line, self._coming = line, list(saved)
        self._all: list[RelayedConnection] = []
        self.running = False  # there are relays, and the server is not pausing

    def add(self, other_end: int) -> None:
        """Start the relay for the next saved socket."""
        one = self._coming.pop(0)
        inode = os.stat(f"/proc/{one.pid}/fd/{one.fd}").st_ino
        self._all.append(RelayedConnection(self._line, one.kept, inode, other_end, one.incoming, one.outgoing))

    def resume(self) -> None:
        """Restart the relays before the worker runs, since it may already have seen that it has unread data."""
        self.running = bool(self._all)
        self.advance({})

    def events(self) -> dict[int, int]:
        """Return the poll events that the relays wait for, by descriptor."""
        return {one.sock.fileno(): events for one in self._all if (events := one.events())}

    def advance(self, events: dict[int, int]) -> bool:
        """Relay data according to these poll results; True if a closed relay still has calls to cancel."""
        for one in tuple(self._all):
            one.advance(events.get(one.sock.fileno(), 0))
            if one.over and not one.calls:
                self._all.remove(one)
                one.sock.close()
                self._line.ask(DeputyCall("close", one.kept), lambda *_: None)
        return any(one.over for one in self._all)

    def unwanted(self) -> list[DeputyCall]:
        """Return the pending calls of closed or paused relays, which should be cancelled."""
        return [call for one in self._all if one.over or not self.running for call in one.calls.values()]

    def delivered(self) -> bool:
        """Return whether all connections are closed from the worker to the job, with no data left to send."""
        return all(one.delivered for one in self._all)

    def empty(self) -> bool:
        """Drain the sockets of all relays; return False while data is still in transit."""
        return not [one for one in self._all if not one.empty()]

    def saved(self) -> Settled:
        """Return the relay state for the next server, or the reason why the worker cannot move."""
        rows = [row for one in self._all if (row := one.saved())]
        if len(rows) < len(self._all):
            return Settled(unmovable=sockets.CLOSING)
        if sum(len(one.incoming) + len(one.outgoing) for one in rows) > _MOST_CARRIED:
            return Settled(unmovable="its connections with its job hold too much unread data")
        return Settled(sockets=rows)
