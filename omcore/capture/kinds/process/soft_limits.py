"""Gives a restored process its soft limits where this node's hard ones are lower; CRIU then sets neither."""

from __future__ import annotations

import resource

from omcore.host.linux import procfs

SAVED = 3


def look(pids: list[int]) -> list[list[int]]:
    """Return rows of PID, resource and soft limit; raises OSError."""
    return [[pid, number, soft % 2**64] for pid in pids for number, soft, _ in procfs.limits(pid)]


def give(rows: list[list[int]]) -> None:
    """Restore soft resource limits as far as possible; they are compared with the original's later.  Raises OSError."""
    now = {(pid, number): pair for pid in {row[0] for row in rows} for number, *pair in procfs.limits(pid)}
    for pid, number, wanted in rows:
        soft, hard = now.get((pid, number), (0, 0))
        if hard >= 0 and soft != min(wanted, hard):
            resource.prlimit(pid, number, (min(wanted, hard), hard))
