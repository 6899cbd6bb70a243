"""Passes a worker's calls, or its deputy's answers, between a socket of this node and an encrypted connection.

Nothing is stored or resent.  Any error closes both connections, and the two ends handle the recovery.

Each direction has a thread that blocks.  A turn of the event loop would cost more than the call itself, and a worker
that holds its pool's lock would wait for all else that the engine does.
"""

from __future__ import annotations

import asyncio
import contextlib
import queue
import socket
import struct
import threading
import time
from collections.abc import Callable

from omcore.files.home_channel import CHUNK, DATA, DEAD_S, PING, PING_S, Broken, SealedConnection
from omcore.jobs.runner.file_order import BlockingGate
from omcore.jobs.runner.home_view import HomeView
from omcore.runtime.cpu_shares import CpuShare

_ROUND = range(32)  # the pieces that a thread passes before it pays for them
_READ = CHUNK + 4096  # a whole frame, and too little for malloc() to map it


class CallRelay:
    """Relays a worker's calls between two sockets, which it owns.  `share` limits the CPU time spent on the user."""

    def __init__(
        self,
        local: socket.socket,
        line: SealedConnection,
        share: CpuShare | None,
        ended: Callable[[CallRelay], object],
        view: HomeView | None = None,
    ) -> None:
        """With a `view`, the local pod has its home's files: see `omcore.jobs.runner.file_order`."""
        self._gates = {way: BlockingGate(view, way, lambda: self._closed) for way in (True, False)} if view else {}
        self._local, self._line, self._share, self._ended = local, line, share, ended
        self._loop = asyncio.get_running_loop()
        self._threads: dict[threading.Thread, queue.SimpleQueue[None]] = {}  # with where each awaits its turn
        self._closed = False
        self.passed = 0  # pieces from the local socket, which are about as many as calls
        try:
            if (local.family, local.type) != (socket.AF_UNIX, socket.SOCK_STREAM):
                raise Broken  # it comes from a user's pod, and `close` relies on shutdown() to wake a thread
            local.setblocking(True)
            line.sock.setblocking(True)
            local.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("2l", int(PING_S), 0))
            for one_round in (self._from_local, self._from_far):
                turns = queue.SimpleQueue[None]()
                thread = threading.Thread(target=self._run, args=(one_round, turns), name="calls", daemon=True)
                thread.start()
                self._threads[thread] = turns
        except Broken, OSError, RuntimeError:  # the last at a limit of tasks; the deputy dials again
            self._loop.call_soon(self.close)

    def _run(self, one_round: Callable[[], None], turns: queue.SimpleQueue[None]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has ended
            try:
                while not self._closed:
                    began = time.thread_time()
                    one_round()
                    if self._share:
                        self._loop.call_soon_threadsafe(_pay, self._share, time.thread_time() - began, turns)
                        turns.get()
            except Broken, OSError:
                return
            finally:
                self._loop.call_soon_threadsafe(self.close)

    def _from_local(self) -> None:
        receive, seal, send = self._local.recv, self._line.seal, self._line.sock.sendall
        for _ in _ROUND:
            try:
                data = receive(CHUNK)
            except BlockingIOError:
                send(seal(PING, b""))
                continue
            if not data:
                raise Broken
            self.passed += 1
            self._await_files(outward=True)
            send(seal(DATA, data))

    def _from_far(self) -> None:
        receive, unseal, send = self._line.sock.recv, self._line.unseal, self._local.sendall
        for _ in _ROUND:
            if pieces := [data for kind, data in unseal(receive(_READ)) if kind == DATA]:
                self._await_files(outward=False)
            for data in pieces:
                send(data)

    def _await_files(self, outward: bool) -> None:
        if self._gates:
            self._gates[outward].wait()

    def tick(self, patience: float) -> None:
        """Close the relay if the peer has timed out."""
        if time.monotonic() - self._line.heard > DEAD_S * patience:
            self.close()

    def close(self) -> None:
        """Close both sockets of the relay, at once: CRIU refuses a deputy that is still connected."""
        if self._closed:
            return
        self._closed = True
        for sock in (self._local, self._line.sock):
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        for thread, turns in self._threads.items():
            turns.put(None)
            thread.join()  # or it could use a descriptor's number after that has been given out again
        for gate in self._gates.values():
            gate.close()
        self._local.close()
        self._line.sock.close()
        self._ended(self)


def _pay(share: CpuShare, seconds: float, turns: queue.SimpleQueue[None]) -> None:
    """Charge a thread's CPU time to the user, and let it go on once they are within their share."""
    share.charge(seconds)
    if share.over:
        share.do(lambda: turns.put(None))
    else:
        turns.put(None)
