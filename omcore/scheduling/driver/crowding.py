"""Keeps the jobs of a crowded node from starving the engine that is to send them away.

Beside thirty busy processes an engine gets a thirtieth of a core, and a move takes thirty times as long.  A user can
neither raise the engine's priority nor undo a job's lower one, so the jobs share one control group for that time.
"""

from __future__ import annotations

import asyncio
import logging
import os

from omcore.capture.temp_files.home_search import DEPUTY
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.jobs.registry import Jobs
from omcore.pods.control import crowd_group

log = logging.getLogger(__name__)

CROWDED, CALM_S = 2.0, 10.0  # runnable job tasks per core; time below that until the group is removed
SORT_AGAIN_S = 10.0  # even if the processes are the same: freezing a job can move it to another group


class Crowding:
    """Creates, fills and removes the control group that limits jobs on a crowded node."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._until: float | None = None
        self._made = False
        self._members: list[tuple[list[int], bool]] = []
        self._sort_at = 0.0

    async def tick(self, balances: bool, now: float) -> None:
        """Update the jobs' shared control group.  Call once a second, after the sensors were read."""
        jobs, cores = self._jobs, self._jobs.host.limits.cores
        # An engine for all users divides the cores by users instead.
        wanted = balances and not jobs.permissions.system and jobs.host.raw_load > CROWDED
        if wanted and sum(map(jobs.host.runnable, jobs.roots())) > CROWDED * cores:
            if self._until is None:
                self._made, self._sort_at = crowd_group.make(cores), now
                log.info("crowded grouped=%s", self._made)
                jobs.context.spawn(jobs.fork_server.warm_up())
            self._until = now + CALM_S
        if self._until is not None and now > self._until:
            self._until, self._made = None, False
            await asyncio.to_thread(crowd_group.remove)
        if self._made:
            await self._sort(now)

    async def _sort(self, now: float) -> None:
        """Put each process into its group, unless the jobs have the same processes as a moment ago."""
        trees, before = self._jobs.host.trees, self._members
        self._members = [(trees.processes(copy.root_pid()), bool(copy.part)) for copy in self._jobs.copies.values()]
        if self._members != before or now >= self._sort_at or any(leaves for _, leaves in self._members):
            self._sort_at = now + SORT_AGAIN_S
            await asyncio.to_thread(crowd_group.sort, *self._sorted())

    def _sorted(self) -> tuple[set[int], set[int]]:
        """Return the PIDs of ordinary job processes, and of those that others wait for: deputies and leaving parts."""
        every, urgent = set[int](), set[int]()
        for copy in self._jobs.copies.values():
            pids = self._jobs.host.trees.processes(copy.root_pid())
            every.update(pids)
            if copy.part:
                urgent.update(tree(copy.part.pid))
            if copy.pod and copy.pod.has_deputies:
                urgent.update(one.pid for one in procfs.stats(pids) if one.name == os.path.basename(DEPUTY))
        return every - urgent, urgent
