"""Delays incoming connections while a job moves: CRIU cannot save one that has not been accepted yet.

A newer passt repeats an unanswered SYN after a second, with another sequence number, and then only that one is valid.
A job that gets both resets the caller.  So a SYN that is about to be repeated is dropped in favour of the repetition.
"""

from __future__ import annotations

import math

from omcore.pods.home_network.packets import Flow

YOUNG_S = 0.6
"""A SYN of this age is answered before passt repeats it."""
REPEATED_S = 1.2
"""A passt that has not repeated a SYN by then is one that never does."""
_MOST = 4096


class Callers:
    """Holds the newest SYN of each incoming connection.  Pure logic."""

    def __init__(self) -> None:
        self._kept: dict[Flow, bytes] = {}
        self._closed = False
        self._since = math.inf  # no SYN that is kept or unread is older
        self._old_bytes = 0

    @property
    def sifting(self) -> bool:
        """True while incoming SYNs may have to be delayed, so that every frame from passt must go through `passes`."""
        return self._closed or self._old_bytes > 0 or bool(self._kept)

    def close(self, since: float) -> None:
        """Start delaying new connections."""
        self._since = min(self._since, since) if self.sifting else since
        self._closed = True

    def open(self, now: float, unread: int) -> list[bytes]:
        """Accept new connections again; return the SYNs to deliver now.  `unread`: passt's backlog in bytes."""
        if not self._closed:
            return []
        self._closed = False
        young = now - self._since < YOUNG_S
        self._old_bytes = 0 if young else unread
        return self.rest() if young else []

    def rest(self) -> list[bytes]:
        """Return the SYNs that are still delayed, or none if new connections are blocked again."""
        return [] if self._closed else [self._kept.pop(flow) for flow in list(self._kept)]

    def passes(self, frame: memoryview, opened: Flow | None) -> bool:
        """Return whether to deliver this frame to the job; `opened` is the connection that it opens, if any."""
        old = self._old_bytes > 0
        self._old_bytes -= len(frame)
        if opened is None:
            return True
        self._kept.pop(opened, None)
        if (self._closed or old) and len(self._kept) < _MOST:
            self._kept[opened] = bytes(frame)
        return not (self._closed or old)
