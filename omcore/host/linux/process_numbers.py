"""Chooses PIDs for a job that differ from those of other jobs and of the host: programs name files after them.

Each job counts in a PID namespace of its own, which would begin with 2 for all of them.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

from omcore.host.linux import kernel

LOWEST = 300
"""RESERVED_PIDS: the kernel does not reuse lower PIDs after wrapping around."""
_MOST = 2**22
_OWN_LIMIT = 6, 14  # from this Linux version on, a new namespace ignores the host's kernel.pid_max


def limit() -> int:
    """Return the upper limit of PIDs in a new namespace on this machine, exclusive."""
    if kernel.VERSION >= _OWN_LIMIT:
        return _MOST
    with open("/proc/sys/kernel/pid_max", encoding="utf-8") as file:
        return int(file.read())


def share(position: int, nodes: int, below: int) -> tuple[int, int]:
    """Return the range of first PIDs for the node at `position` among `nodes`; the ranges of nodes do not overlap."""
    width = below - LOWEST
    return LOWEST + position * width // nodes, LOWEST + (position + 1) * width // nodes


def choose_first(taken: Iterable[int], bounds: tuple[int, int], chance: Random) -> int:
    """Choose a job's first PID: far below the next one that is taken, and seldom the same as before.

    The PID is in the second quarter of the widest gap.  A new job therefore rarely gets the PID of one that has ended
    and may have left files named after it.
    """
    low, high = bounds
    edges = [low, *sorted(number for number in set(taken) if low < number < high), high]
    start, end = max(zip(edges, edges[1:], strict=False), key=lambda gap: gap[1] - gap[0])
    width = end - start
    return start + width // 4 + chance.randrange(max(1, width // 4))
