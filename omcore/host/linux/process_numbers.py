"""Chooses PIDs for a job that differ from those of other jobs and of the host: programs name files after them.

Each job counts in a PID namespace of its own, which would begin with 2 for all of them.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from random import Random

LOWEST = 300
"""Below, the kernel gives numbers only once, at the start: RESERVED_PIDS."""
_MOST = 2**22
_OWN_LIMIT = 6, 14  # Linux: from here on a new namespace may count to the end, whatever kernel.pid_max says


def limit() -> int:
    """The upper limit of PIDs in a new namespace on this machine, exclusive."""
    release = os.uname().release.split(".")
    if (int(release[0]), int(release[1].split("-")[0])) >= _OWN_LIMIT:
        return _MOST
    with open("/proc/sys/kernel/pid_max", encoding="utf-8") as file:
        return int(file.read())


def share(position: int, nodes: int, below: int) -> tuple[int, int]:
    """The range of first PIDs for the node at `position` among `nodes`; the ranges of nodes do not overlap."""
    width = below - LOWEST
    return LOWEST + position * width // nodes, LOWEST + (position + 1) * width // nodes


def choose_first(taken: Iterable[int], bounds: tuple[int, int], chance: Random) -> int:
    """Choose a job's first PID: far below the next one that is taken, and seldom the same as before.

    It lies in the second quarter of the widest gap. So the first number after an ended job's is rarely its own again,
    of which files may have been left.
    """
    low, high = bounds
    edges = [low, *sorted(number for number in set(taken) if low < number < high), high]
    start, end = max(zip(edges, edges[1:], strict=False), key=lambda gap: gap[1] - gap[0])
    width = end - start
    return start + width // 4 + chance.randrange(max(1, width // 4))
