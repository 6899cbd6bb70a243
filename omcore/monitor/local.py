"""Gives local programs this node's load board, without delay, and says which PID belongs to which job."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping

from omcore.adoption.deputy_registry import part_behind
from omcore.decisions.config import BalanceConfig
from omcore.host.linux.proc import tree
from omcore.jobs.registry import Jobs
from omcore.monitor.follow import FIRST_S
from omcore.monitor.overview import Overview
from omcore.protocol import requests
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import ClusterView, JobId, replace
from omcore.types.balance import Price


class LocalView:
    """Answers queries about local jobs.  `stand_ins` maps the PIDs of attached commands and deputies to their jobs."""

    def __init__(self, jobs: Jobs, overview: Overview, stand_ins: Callable[[], dict[int, JobId]]) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._overview = overview
        self._stand_ins = stand_ins

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.AskLocal: self._answer})

    async def _answer(self, caller: Caller, request: requests.AskLocal) -> requests.Local:
        context, sight = self._context, caller.sight
        view = ClusterView(
            context.me,
            context.info.number,
            cluster="",
            engine=context.kind,
            nodes=self._overview.nodes(),
            jobs=(),
            moves=(),
            events=(),
        )
        usual, known = BalanceConfig(), {price.node: price for price in context.settings.prices}
        others = [node.number for node in view.nodes if not node.me]
        prices = tuple(known.get(node) or Price(node, usual.fixed_s, usual.bandwidth) for node in others)
        if not request.jobs:
            return requests.Local(view, prices)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FIRST_S):
                await self._overview.poll()
        members, deputies = await asyncio.to_thread(_inside, dict(self._jobs.roots()))
        jobs = sight.jobs(self._overview.jobs())
        shown = {job.id for job in jobs if not sight.hides or job.user == sight.user}

        def seen(pids: dict[int, JobId]) -> dict[int, JobId]:
            return {pid: job for pid, job in pids.items() if job in shown}

        # A process may call itself the deputy of any job, but only a part of its own job can have one there.
        whole = {job.id: job.part_of for job in jobs}
        deputies = {pid: part for pid, part in deputies.items() if whole.get(part) == members[pid]}
        return requests.Local(replace(view, jobs=jobs), prices, seen(deputies | self._stand_ins()), seen(members))


def _inside(roots: Mapping[int, JobId]) -> tuple[dict[int, JobId], dict[int, JobId]]:
    """Return the processes of the jobs that run here, and those of them that are deputies of parts."""
    members = {pid: job for root, job in roots.items() for pid in tree(root)}
    return members, {pid: part for pid in members if (part := part_behind(pid))}
