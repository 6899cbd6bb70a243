"""Limits the speed of a stream.  Pure: the time is an argument."""

from __future__ import annotations

_DEPTH_S = 0.25
"""The largest burst after a pause, in seconds' worth of data."""


class Rate:
    """Lets `bytes_per_s` through on average; 0 means no limit."""

    def __init__(self, bytes_per_s: float, now: float) -> None:
        self._rate = bytes_per_s
        self._tokens = bytes_per_s * _DEPTH_S
        self._at = now

    def take(self, count: int, now: float) -> float:
        """Count `count` bytes; return how many seconds to wait before sending them."""
        if not self._rate:
            return 0.0
        self._tokens = min(self._rate * _DEPTH_S, self._tokens + (now - self._at) * self._rate)
        self._at = now
        self._tokens -= count  # a negative balance also delays later callers
        return max(0.0, -self._tokens / self._rate)
