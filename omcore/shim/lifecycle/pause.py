"""Tracks a pause of the job, during which it is frozen so that the machine's owner can use the machine."""

from __future__ import annotations

import time

from omcore.protocol import frames
from omcore.shim.engine_link import call_in

_WHILE_PAUSED = ("pause", "system_v", "memory", "deputies")


class Pause:
    """The deadline of a job's pause, and the engine's messages that wait for its end.  Any such message ends it."""

    def __init__(self) -> None:
        self.until = 0.0  # 0: no pause is requested
        self.in_effect = False  # the job has been stopped for it
        self._deferred: list[tuple[int, bytes]] = []

    def request(self, seconds: float) -> None:
        """Ask for a pause, or set a new deadline for the current one."""
        self.until = time.monotonic() + seconds

    def left_ms(self) -> int:
        """Return the milliseconds for which the job must stay paused."""
        return 0 if self._deferred else max(0, int((self.until - time.monotonic()) * 1000))

    def defer(self, kind: int, payload: bytes) -> bool:
        """Defer an engine's message that needs a running job, or follows one that does; returns False for any other."""
        if self._deferred or (self.until and _needs_the_job(kind, payload)):
            self._deferred.append((kind, payload))
        return bool(self._deferred)

    def end(self) -> list[tuple[int, bytes]]:
        """End the job's pause, and return the engine's messages that were deferred during it."""
        deferred, self._deferred, self.until, self.in_effect = self._deferred, [], 0.0, False
        return deferred


def _needs_the_job(kind: int, payload: bytes) -> bool:
    if kind == frames.K_CALL:
        return call_in(payload)["op"] not in _WHILE_PAUSED
    return kind in (frames.K_SIGNAL, frames.K_RESIZE)
