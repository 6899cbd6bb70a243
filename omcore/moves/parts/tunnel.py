"""A deputy's connection, carried between the runner of its job and the job's home.

Nothing is sent twice here.  Pieces are numbered, and a missing one ends the connection.  The deputy then dials again
and says how far it has got, as it does after a move of its job or the restart of an engine.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial

from omcore.jobs.runner.file_order import Gate
from omcore.jobs.runner.home_view import HomeView
from omcore.protocol.frames import BULK
from omcore.protocol.messages import DeputyBytes
from omcore.runtime.context import Context
from omcore.types import JobId, NodeId

ALIVE_S, SILENT_S = 3.0, 15.0
"""The keepalive interval, which also reveals a lost last piece, and the timeout for a silent peer."""
PAUSE_S = 0.001
"""The pause between pieces, across all tunnels, that keeps them below a node's rate limit."""
MOST_WAITING = 2 << 20
"""Bytes that may wait for a socket.  The windows of a job's streams allow less than half of it."""
WINDOW = MOST_WAITING // 4
"""Bytes that may be on their way to or from a front end, whose answers have no window of their own."""


class Tunnel:
    """One end of a deputy's tunnel: relays data between a local socket and the node `peer`."""

    def __init__(
        self,
        ends: Tunnels,
        sock: socket.socket,
        peer: NodeId,
        job: JobId,
        line: int,
        user: int | None,
        view: HomeView | None,
    ) -> None:
        self._view, self._out, self._in = view, Gate(outward=True), Gate(outward=False)
        self._ends = ends
        self.user = user
        self._sock = sock
        self.peer, self.job, self.line = peer, job, line
        self._loop = asyncio.get_running_loop()
        self._sent = self._received = 0
        self._sent_at = self._heard_at = self._loop.time()
        self._waiting = bytearray()
        self._unconfirmed = self._confirmed = 0  # of the bytes that were sent
        self._taken = self._told_taken = 0  # of those that were received
        self._is_held = False  # until the other end confirms more
        sock.setblocking(False)
        self._listen()

    @property
    def answered(self) -> bool:
        """Whether the other end has sent anything."""
        return self._received > 0

    def _listen(self) -> None:
        self._is_held = self._ends.front_ends and self._unconfirmed >= WINDOW
        if self._sock.fileno() >= 0 and not self._is_held:
            self._loop.add_reader(self._sock, self._read)

    def _read(self) -> None:
        try:
            data = self._sock.recv(BULK)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self.close()
            return
        self._send(data)
        self._loop.remove_reader(self._sock)
        self._loop.call_at(self._ends.next_turn(self.user), self._listen)

    def _send(self, data: bytes = b"", last: bool = False) -> None:
        ends = self._ends
        piece = DeputyBytes(
            job=self.job,
            line=self.line,
            to_home=ends.to_home,
            number=self._sent,
            data=data,
            last=last,
            front_end=ends.front_ends,
            taken=self._taken,
        )
        self._out.put(self._view, partial(ends.post, self.peer, piece))
        self._unconfirmed, self._told_taken = self._unconfirmed + len(data), self._taken
        self._sent, self._sent_at = self._sent + 1, self._loop.time()

    def received(self, piece: DeputyBytes) -> None:
        """Handle a piece of data from the other end of the tunnel."""
        self._heard_at = self._loop.time()
        self._in.put(self._view, partial(self._take, piece))

    def _take(self, piece: DeputyBytes) -> None:
        if self._sock.fileno() < 0:
            return
        if piece.last or piece.number != self._received or len(self._waiting) > MOST_WAITING:
            self.close(tell=not piece.last)
            return
        self._received += 1
        self._unconfirmed, self._confirmed = self._unconfirmed - (piece.taken - self._confirmed), piece.taken
        if self._is_held:
            self._listen()
        self._waiting += piece.data
        self._write()

    def _write(self) -> None:
        try:
            while self._waiting:
                del self._waiting[: (count := self._sock.send(self._waiting))]
                self._taken += count
                if self._ends.front_ends and self._taken - self._told_taken >= WINDOW // 2:
                    self._send()
        except BlockingIOError:
            self._loop.add_writer(self._sock, self._write)
        except OSError:
            self.close()
        else:
            self._loop.remove_writer(self._sock)

    def tick(self, now: float, patience: float) -> None:
        """Send a keepalive if one is due, and close the tunnel if the peer has timed out."""
        if now - self._heard_at > SILENT_S * patience:
            self.close()
        elif now - self._sent_at > ALIVE_S:
            self._send()

    def close(self, tell: bool = True) -> None:
        """Close the socket at once."""
        del self._ends.open[self.peer, self.line]
        self._loop.remove_reader(self._sock)
        self._loop.remove_writer(self._sock)
        self._sock.close()
        self._in.close()
        if tell:
            self._send(last=True)


class Tunnels:
    """This node's ends of the tunnels between deputies and their jobs' homes; `to_home`: the runner's ends."""

    def __init__(self, context: Context, to_home: bool, front_ends: bool = False) -> None:
        """With `front_ends`, the connections are those of commands that run in a job."""
        self.front_ends = front_ends
        self._context = context
        self.post: Callable[[NodeId, object], None] = context.post
        self.to_home = to_home
        self.open: dict[tuple[NodeId, int], Tunnel] = {}
        self._turns: dict[int | None, float] = {}

    def add(
        self, sock: socket.socket, peer: NodeId, job: JobId, line: int, user: int | None, view: HomeView | None = None
    ) -> None:
        """Take ownership of a socket and tunnel it.  `user` is the job owner's uid, or None for the engine's.

        `view`: the socket's other end is in a pod that has its home's files.
        """
        self.open[peer, line] = Tunnel(ends=self, sock=sock, peer=peer, job=job, line=line, user=user, view=view)

    def of(self, job: JobId) -> list[Tunnel]:
        """Return the tunnel ends that serve this job's deputies."""
        return [end for end in self.open.values() if end.job == job]

    def next_turn(self, user: int | None) -> float:
        """Return when a tunnel that has just sent data may send again.  Waiting users share one rate limit."""
        now = self._context.now()
        self._turns = {user: now} | {who: turn for who, turn in self._turns.items() if turn > now}
        self._turns[user] += PAUSE_S * len(self._turns)
        return self._turns[user]

    def received(self, sender: NodeId, piece: DeputyBytes) -> None:
        """Pass received data to its tunnel, or tell the sender that the tunnel is closed."""
        if (end := self.open.get((sender, piece.line))) is not None:
            end.received(piece)
        elif not piece.last:
            self.post(sender, DeputyBytes(piece.job, piece.line, self.to_home, 0, last=True, front_end=self.front_ends))

    def tick(self, now: float) -> None:
        """Send keepalives and close dead tunnels; called once a second."""
        for end in tuple(self.open.values()):
            end.tick(now, self._context.patience(end.peer))

    def close(self) -> None:
        """Close all tunnels."""
        for end in tuple(self.open.values()):
            end.close()
