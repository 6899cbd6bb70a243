"""Passes a worker's calls, or its deputy's answers, between a socket of this node and an encrypted connection.

Nothing is stored or resent.  Any error closes both connections, and the two ends handle the recovery.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable

from omcore.engine.runtime.cpu_shares import CpuShare
from omcore.moves.files.home_channel import CHUNK, DATA, DEAD_S, PING, PING_S, Broken, SealedConnection

_MOST_WAITING = 1 << 20
_ONLY_READING = [True, True, False, False]


class CallRelay:
    """Relays a worker's calls between two sockets, which it owns.  `share` limits the CPU time spent on the user."""

    def __init__(
        self, local: socket.socket, line: SealedConnection, share: CpuShare | None, ended: Callable[[CallRelay], object]
    ) -> None:
        self._local, self._line, self._share, self._ended = local, line, share, ended
        self._loop = asyncio.get_running_loop()
        self._waiting = bytearray()  # for the local socket
        self._watched = [False] * 4
        self.passed = 0  # pieces from the local socket, which are about as many as calls
        local.setblocking(False)
        self._watch()

    def _watch(self) -> None:
        """Poll each socket for reading only while its buffer has room, and for writing only while data is queued."""
        if self._local.fileno() < 0:
            return
        loop, local, far, free = self._loop, self._local, self._line.sock, not (self._share and self._share.over)
        if self._share and not free:
            self._share.do(self._watch)
        wanted = [
            free and len(self._line.out) < _MOST_WAITING,
            free and len(self._waiting) < _MOST_WAITING,
            bool(self._waiting),
            bool(self._line.out),
        ]
        if wanted == self._watched:
            return
        for sock, reads, step in ((local, wanted[0], self._from_local), (far, wanted[1], self._from_far)):
            loop.add_reader(sock, self._serve, step) if reads else loop.remove_reader(sock)
        for sock, writes in ((local, wanted[2]), (far, wanted[3])):
            loop.add_writer(sock, self._serve, None) if writes else loop.remove_writer(sock)
        self._watched = wanted

    def _serve(self, step: Callable[[], None] | None) -> None:
        try:
            if self._share:
                with self._share.timed():
                    self._pass_on(step)
            else:
                self._pass_on(step)
        except BlockingIOError:
            pass
        except (Broken, OSError):
            self.close()
        if self._share or self._waiting or self._line.out or self._watched != _ONLY_READING:
            self._watch()

    def _pass_on(self, step: Callable[[], None] | None) -> None:
        if step:
            step()
        if self._line.out:
            self._line.flush()
        while self._waiting:
            del self._waiting[: self._local.send(self._waiting)]

    def _from_local(self) -> None:
        if not (data := self._local.recv(CHUNK)):
            raise Broken
        self._line.put(DATA, data)
        self.passed += 1

    def _from_far(self) -> None:
        for kind, data in self._line.take():
            if kind == DATA:
                self._waiting += data

    def tick(self, patience: float) -> None:
        """Send a keepalive if one is due, and close the relay if the peer has timed out."""
        now = time.monotonic()
        if now - self._line.heard > DEAD_S * patience:
            self.close()
        elif now - self._line.told > PING_S:
            self._serve(lambda: self._line.put(PING))

    def close(self) -> None:
        """Close both sockets of the relay."""
        if self._local.fileno() >= 0:
            for sock in (self._local, self._line.sock):
                self._loop.remove_reader(sock)
                self._loop.remove_writer(sock)
                sock.close()
            self._ended(self)
