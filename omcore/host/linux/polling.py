"""Polls a single descriptor."""

from __future__ import annotations

import select


def events(fd: int, wanted: int = 0, within_ms: float | None = 0) -> int:
    """Return what poll() reports for one descriptor: events among `wanted`, and any error or hang-up."""
    watcher = select.poll()
    watcher.register(fd, wanted)
    return sum(found for _, found in watcher.poll(within_ms))
