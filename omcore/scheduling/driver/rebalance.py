"""Suggests moves that would balance the cluster: the best next move, or a full plan with loads before and after."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Container, Iterable, Sequence

from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate
from omcore.decisions.rebalance import PlannedNode, RebalanceMove, evenness, rebalance
from omcore.jobs.job_settings import JobSettings
from omcore.language.job_settings import numbers
from omcore.monitor.overview import Overview
from omcore.preflight.obstacles import STAYS
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.types import JobId, JobState, JobView, NodeState, NodeView, ProposedMove, RebalanceView
from omcore.types.balance import FileUse

MOST_MOVES = 200
MOST_PAIRS = 10_000  # jobs times nodes; above this, views omit the best move, to keep the search within 8 ms
AGAIN_S = 2.0


class Rebalancing:
    """Proposes moves from the load board and the most recently reported jobs of all homes."""

    def __init__(self, context: Context, overview: Overview, settings: JobSettings) -> None:
        self._context = context
        self._overview = overview
        self._settings = settings
        self._config = BalanceConfig()
        self._best: tuple[float, ProposedMove | None] = (float("-inf"), None)

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.AskRebalance: lambda _, __: self.plan()})

    def best(self, nodes: Sequence[NodeView], jobs: Sequence[JobView]) -> ProposedMove | None:
        """Return the move that would improve the balance most; cached for two seconds."""
        now = self._context.now()
        if now - self._best[0] >= AGAIN_S:
            few = len(nodes) > 1 and len(nodes) * len(jobs) <= MOST_PAIRS
            moves = self._moves(nodes, jobs, self._candidates(jobs), 1)[0] if few else []
            self._best = (now, next(iter(moves), None))
        return self._best[1]

    def best_of(
        self, nodes: Sequence[NodeView], jobs: Sequence[JobView], chosen: Container[JobId]
    ) -> ProposedMove | None:
        """Return the move of one of the `chosen` jobs that would improve the balance most."""
        there = self._candidates(job for job in jobs if job.id in chosen)
        return next(iter(self._moves(nodes, jobs, there, 1)[0]), None)

    async def plan(self) -> RebalanceView:
        """Return all moves that would improve the balance now, without making any."""
        overview = self._overview
        await overview.poll()
        jobs = overview.jobs()
        nodes = overview.nodes(jobs)
        there = self._candidates(jobs)
        # This takes seconds in a large cluster, and must not block the event loop.
        moves, before, after = await asyncio.to_thread(self._moves, nodes, jobs, there, MOST_MOVES)
        loads = tuple((old.number, old.load, new.load) for old, new in zip(before, after, strict=True))
        return RebalanceView(tuple(moves), loads, evenness(before), evenness(after))

    def _moves(
        self, nodes: Sequence[NodeView], jobs: Sequence[JobView], there: dict[int, list[Candidate]], most: int
    ) -> tuple[list[ProposedMove], list[PlannedNode], list[PlannedNode]]:
        before = [_whole(node) for node in nodes if node.state is NodeState.UP and node.age_s is not None]
        steps, after = rebalance(before, there, self._config, most)
        names = {job.id: job.name for job in jobs}
        return [_proposed(step, names[step.job]) for step in steps], before, after

    def _candidates(self, jobs: Iterable[JobView]) -> dict[int, list[Candidate]]:
        found: dict[int, list[Candidate]] = defaultdict(list)
        called: dict[str, int] | None = None
        for job in jobs:
            if job.state is not JobState.RUNNING or job.load is None or job.cpu_s is None:
                continue
            wishes = job.wishes
            if called is None and (wishes.only or wishes.never):
                called = self._settings.names()
            pinned = "locked" if job.locked else job.why_not or "it cannot move" if job.movable in STAYS else ""
            found[job.node].append(
                Candidate(
                    job.id,
                    max(1.0, job.load) if wishes.hint == "cpu" else job.load,
                    job.cpu_s,
                    job.rss_bytes or 0,
                    guest=job.node != job.home,
                    pinned=pinned,
                    allowed=numbers(wishes.only, called or {}) if wishes.only else None,
                    forbidden=numbers(wishes.never, called or {}),
                    priority=wishes.priority,
                    near_files=wishes.hint == "io",
                    files=job.file_use or FileUse(),
                )
            )
        return found


def _whole(node: NodeView) -> PlannedNode:
    sample, settings = node.sample, node.info.settings
    return PlannedNode(
        node.number,
        sample.load / sample.speed,
        sample.cores,
        sample.speed,
        sample.mem_total_bytes,
        max(0, sample.mem_total_bytes - sample.mem_used_bytes),
        open=node.can_guest and settings.takes_part,
        leaves=settings.takes_part and not settings.stay,
        lstay=settings.lstay,
    )


def _proposed(step: RebalanceMove, name: str) -> ProposedMove:
    return ProposedMove(
        step.job,
        name,
        step.source,
        step.dest,
        rule=step.rule,
        gain_s=step.gain_s,
        source_loads=step.source_loads,
        dest_loads=step.dest_loads,
    )
