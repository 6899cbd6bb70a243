"""Finds the jobs that would miss this node's files if it were off: most pause, and some would be lost."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Iterable

from omcore.common.text import clean
from omcore.errors import OmError
from omcore.jobs.registry import Jobs
from omcore.moves.driver.home_files import HomeFiles
from omcore.protocol.messages import MOST_CLAIMS, AskHomeUse, HomeUse
from omcore.scheduling.driver.leaving_job import LeavingJob
from omcore.types import JobId, Leaving, NodeId

ASK_S = 10.0


class BoundJobs:
    """Asks the runners of this home's jobs what those hold of its files."""

    def __init__(self, jobs: Jobs, home_files: HomeFiles) -> None:
        self._jobs, self._context, self._home_files = jobs, jobs.context, home_files
        self._holding: set[JobId] = set()

    async def endangered(self) -> list[LeavingJob]:
        """Return the jobs on other nodes that a reboot of this one would lose, each marked as staying."""
        by_runner: dict[NodeId, list[JobId]] = defaultdict(list)
        for home in self._jobs.homes.values():
            if home.end is None and self._home_files.rooted(home):
                by_runner[home.runner].append(home.id)
        reasons: dict[JobId, str] = {}
        for runner, jobs in by_runner.items():
            for start in range(0, len(jobs), MOST_CLAIMS):
                reasons |= await self._ask(runner, tuple(jobs[start : start + MOST_CLAIMS]))
        self._holding = set(reasons)
        with contextlib.suppress(OSError):  # a user can stop their own server
            for job, path in (await self._home_files.servers.unkept()).items():
                erased = f"it may need {clean(path, 200)}, which is too large to be kept over a reboot"
                reasons[job] = reasons.get(job) or erased
        found = []
        for job, why in reasons.items():
            if why and (known := self._jobs.homes.get(job)) and known.end is None:
                found.append(one := LeavingJob(job, known.meta.name, self._context.me, away=True))
                one.stays(why, f"Try again later, or: omview drain {self._context.info.name} --suspend")
        return found

    async def _ask(self, runner: NodeId, jobs: tuple[JobId, ...]) -> dict[JobId, str]:
        here, there = self._context.info.name, self._context.cluster.name(runner)
        try:
            self._context.refuse_lost(runner)
            told = (await self._context.ask(runner, AskHomeUse(jobs), HomeUse, ASK_S)).jobs
        except OmError:
            return dict.fromkeys(jobs, f"{there} does not say whether it would outlive a reboot of {here}")
        lost = f"a reboot of {here} would lose it on {there}, because "
        return {job: told[job] and lost + clean(told[job], 200) for job in jobs if job in told}

    def pausing(self, going: Iterable[LeavingJob]) -> tuple[tuple[str, ...], int]:
        """Return the names of the jobs that pause without this node, and how many jobs away use its files."""
        me, number = self._context.me, self._context.cluster.number
        away = (home for home in self._jobs.homes.values() if home.end is None and home.runner != me)
        names = {home.id: home.meta.name for home in away if home.id in self._holding}
        bound = len(names)
        for one in going:
            if one.state is Leaving.STAYS:
                names.pop(one.job, None)
            elif one.home == me and one.state is not Leaving.ENDED and one.dest and number(one.dest) in one.served_on:
                names[one.job] = one.name
        return tuple(sorted(names.values())), bound
