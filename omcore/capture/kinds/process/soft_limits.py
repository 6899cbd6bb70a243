"""Gives a restored process its soft limits where this node's hard ones are lower; CRIU then sets neither."""

from __future__ import annotations

import resource

from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.host.linux import procfs


class SoftLimit(Row):
    """The soft limit of a process on one resource."""

    pid: Unsigned
    resource: Unsigned
    value: Unsigned


ENTRY = RelayEntry("limits", list[SoftLimit])


def look(pids: list[int]) -> list[SoftLimit]:
    """Return the soft limits of these processes; raises OSError."""
    return [SoftLimit(pid, number, soft % 2**64) for pid in pids for number, soft, _ in procfs.limits(pid)]


def give(limits: list[SoftLimit]) -> None:
    """Restore soft resource limits as far as possible; they are compared with the original's later.  Raises OSError."""
    now = {(pid, number): pair for pid in {one.pid for one in limits} for number, *pair in procfs.limits(pid)}
    for limit in limits:
        soft, hard = now.get((limit.pid, limit.resource), (0, 0))
        if hard >= 0 and soft != min(limit.value, hard):
            resource.prlimit(limit.pid, limit.resource, (min(limit.value, hard), hard))
