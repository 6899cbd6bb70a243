"""Notices when the kernel kills a process for lack of memory.  It tells ordinary users how many, but not which."""

from __future__ import annotations

import math

from omcore.host.linux.available_memory import oom_kills

LATELY_S = 5.0
"""A large process takes seconds to exit, and what it leaves behind delays the end of its job."""


class MemoryKills:
    """Follows the kernel's counter; `look` must be called every few seconds."""

    def __init__(self) -> None:
        self._count = oom_kills()
        self._risen = -math.inf

    def look(self, now: float) -> None:
        """Read the counter."""
        count, self._count = self._count, oom_kills()
        if self._count > count:
            self._risen = now

    def lately(self, now: float) -> bool:
        """Return whether the kernel has just killed a process."""
        self.look(now)
        return now - self._risen < LATELY_S
