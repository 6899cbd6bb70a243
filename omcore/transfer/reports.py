"""Reports of a transfer worker to its engine, as JSON lines: `{"event": ..., ...}`."""

from __future__ import annotations

import json
import socket
import time
from typing import Any, Protocol

from omcore.common import faults

PROGRESS_S = 0.2


class Say(Protocol):
    """Sends reports to the engine."""

    def __call__(self, event: str, **fields: Any) -> None:
        """Report an event."""


def speaker(engine: socket.socket) -> Say:
    """Return a function that sends reports to this engine."""

    def say(event: str, **fields: Any) -> None:
        engine.sendall(json.dumps({"event": event, **fields}).encode() + b"\n")

    return say


class Progress:
    """Reports how many bytes are done, at most five times a second."""

    def __init__(self, side: str, expected: int, say: Say) -> None:
        self._side = side
        self._expected = expected
        self._total = 0  # 0: not known yet
        self._say = say
        self._passed: set[str] = set()
        self._next = time.monotonic() + PROGRESS_S

    def known(self, total: int) -> None:
        """Set the total number of bytes in the transfer."""
        self._total = total

    def tell(self, done: int) -> None:
        """Report the progress if it is time."""
        if faults.SOCKET_PATH:
            faults.shipping(self._side, done, self._total or max(self._expected, done + 1), self._passed)
        now = time.monotonic()
        if now >= self._next:
            self._next = now + PROGRESS_S
            self._say("progress", done=done, total=self._total or max(done, self._expected))
