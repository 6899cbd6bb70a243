"""Tells those who would make a barrier for each message that their last one still holds."""

from __future__ import annotations

import os


class Expiry:
    """A pipe that ends as soon as another barrier could have something to do, or when the view dies."""

    def __init__(self) -> None:
        self._pipe: tuple[int, ...] = ()

    def watch(self) -> int:
        """Return a new descriptor that becomes readable at the next `expire`."""
        self._pipe = self._pipe or os.pipe()
        return os.dup(self._pipe[0])

    def expire(self) -> None:
        """End all barriers that have lasted.  Call it before whatever they did not cover can have any effect."""
        for end in self._pipe:
            os.close(end)
        self._pipe = ()
