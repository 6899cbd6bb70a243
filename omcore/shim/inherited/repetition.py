"""Repeats a piece until it is answered, with growing pauses."""

from __future__ import annotations

from collections.abc import Callable

NEVER = float("inf")
_FIRST_S, _MOST_S = 0.05, 2.0


class Repetition:
    """When one piece is due."""

    def __init__(self) -> None:
        self._due, self._pause = 0.0, _FIRST_S

    def hurry(self) -> None:
        """Make it due at once, because it is a new one."""
        self._due, self._pause = 0.0, _FIRST_S

    def send_if_due(self, now: float, send: Callable[[], None]) -> float:
        """Call `send` if the piece is due, and return when it is due next."""
        if now >= self._due:
            self._due, self._pause = now + self._pause, min(2 * self._pause, _MOST_S)
            send()
        return self._due
