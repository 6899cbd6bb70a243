"""Follows the processes of each job.  A process must run to fork or to end, so a job that used no CPU is not read."""

from __future__ import annotations

import os
from collections.abc import Collection

import msgspec

from omcore.host.linux.proc import cpu_ns, stat, tree

FEW_JOBS = 16
"""With up to this many jobs, none counts as asleep, so all are measured every second."""
_LARGE_TREE = 32  # tasks; larger trees are walked every fourth time
_MOST_SKIPS = 60  # a sleeping job can still lose memory


class _Tree(msgspec.Struct):
    shim: list[int] = []
    pids: list[int] = []
    clocks: list[int] = []  # read before the walk, so that what happens during it shows the next time
    walked: int = 0
    still: int = 0  # consecutive updates in which no process ran


class JobTrees:
    """Caches the process tree of each job on this node."""

    def __init__(self) -> None:
        self._trees: dict[int, _Tree] = {}
        self._turn = 0

    def update(self, roots: Collection[int]) -> None:
        """Reread the process trees that may have changed, and drop those of unlisted jobs.  Called once a second."""
        self._turn += 1
        self._trees = {root: self._trees.get(root) or _Tree() for root in roots}
        for root, known in self._trees.items():
            if len(known.pids) >= _LARGE_TREE and self._turn - known.walked < 4:
                continue
            clocks = list(map(cpu_ns, known.pids))
            if clocks and clocks == known.clocks and -1 not in clocks and (self._turn + root) % _MOST_SKIPS:
                known.still += 1
            else:
                self._trees[root] = _Tree(_shim(root), tree(root), clocks, self._turn)

    def pids(self, root: int) -> list[int]:
        """Return the PIDs of a job and of its shim, whose load moves with the job."""
        known = self._trees.get(root)
        return known.shim + known.pids if known else []

    def processes(self, root: int) -> list[int]:
        """Return the PIDs of a job, without its shim."""
        return self._trees[root].pids if root in self._trees else []

    def unchanged(self, root: int) -> list[int]:
        """Return the PIDs of a job if none of them has run since they were found, and otherwise []."""
        known = self._trees.get(root)
        return known.pids if known and known.still and list(map(cpu_ns, known.pids)) == known.clocks else []

    def sleeps(self, root: int) -> bool:
        """Return True if there are many jobs, and none of this one's processes ran between the last two updates."""
        return len(self._trees) > FEW_JOBS and root in self._trees and self._trees[root].still > 0


def _shim(root: int) -> list[int]:
    found = stat(root)
    return [found.ppid] if found is not None and found.ppid not in (0, 1, os.getpid()) else []
