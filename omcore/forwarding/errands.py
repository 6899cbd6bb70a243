"""What a worker's server and its tracer, the shim, ask of each other.  Neither ever waits for an answer.

The shim sends `CALLS` for the deputy with a serial, and gets the last one's result.  `OUTLIVE` is the same, after the
end of the worker's root.  `USAGE` has no answer.  The server sends `RESTART` (see `restarts.py`), and gets it back when
it may interrupt the request.  `FETCH` and `SHARE` are for `network_files.py`; the first is answered like `CALLS`.
"""

from __future__ import annotations

import errno
import os
import select
from collections.abc import Callable
from typing import Any

from omcore.forwarding import fuse
from omcore.forwarding.call_connection import CallConnection, DeputyCall
from omcore.forwarding.network_files import NetworkFiles
from omcore.protocol import frames

CALLS, OUTLIVE, USAGE, RESTART, FETCH, SHARE = range(6)
_MOST_BYTES = fuse.MOST_BYTES + 4096
_SLOW = ("written", "fsync")


def send(fd: int, *message: object) -> None:
    """Send a message, unless the other side has ended."""
    try:
        os.write(fd, frames.pack(message))
    except ConnectionError:
        return


def receive(fd: int) -> list[Any]:
    """Return the next message; an empty one if the other side has ended."""
    try:
        data = os.read(fd, _MOST_BYTES)
    except ConnectionError:
        return []
    return list(frames.unpack(data)) if data else []


class Errands:
    """The server's side.  `root_ended` is called before the job learns of that."""

    def __init__(
        self,
        fd: int,
        line: CallConnection,
        device: fuse.Device,
        root_ended: Callable[[], None],
        network: NetworkFiles | None,
    ) -> None:
        os.set_blocking(fd, False)
        self._network = network
        self.fd = fd
        self._line, self._device, self._root_ended = line, device, root_ended
        self._unsent: list[tuple[int, ...]] = []
        self._usage = b""

    def flush(self) -> int:
        """Send what can be sent, and return the events to wait for."""
        if self._usage and self._line.tell(DeputyCall("usage", self._usage)):
            self._usage = b""
        try:
            while self._unsent:
                send(self.fd, *self._unsent[0])
                del self._unsent[0]
        except BlockingIOError:
            return select.POLLIN | select.POLLOUT
        return select.POLLIN

    def interrupt(self, request: fuse.Request, code: int) -> None:
        """Answer a request with EINTR, as soon as the tracer is ready to restart its call."""
        self._unsent.append((RESTART, request.thread, code, request.unique))

    def serve(self) -> None:
        """Handle the shim's next message, if there is one."""
        try:
            kind, *rest = receive(self.fd) or [None]
        except BlockingIOError:
            return
        if kind == OUTLIVE:
            self._root_ended()
        if kind in (CALLS, OUTLIVE):
            self._make(*rest)
        elif kind == USAGE:
            self._usage = rest[0]
        elif kind == RESTART:
            self._device.reply(rest[0], error=errno.EINTR)
        elif kind == FETCH and self._network:
            self._network.fetch(map(os.fsdecode, rest[1]), lambda: self._unsent.append((CALLS, rest[0], 0)))
        elif kind == SHARE and self._network:
            self._network.when_shared(lambda still_open: self._unsent.append((SHARE, still_open)))

    def _make(self, serial: int, calls: list[list[Any]], result: int = 0) -> None:
        if not calls or result < 0:
            self._unsent.append((CALLS, serial, result))
            return
        name, *arguments = calls[0]
        if name == "outlive":  # the deputy forks, and its waiting threads do not come along
            self._line.repeat_interrupted()
        call = DeputyCall(name, *arguments, blocks=name in _SLOW)
        self._line.ask(call, lambda result, _: self._make(serial, calls[1:], result))
