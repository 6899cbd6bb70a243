"""Streams the cluster view to a front end: immediately, then on every change."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence

from omcore.monitor.alerts import Alerting
from omcore.monitor.cluster_journal import ClusterJournal
from omcore.monitor.news import NewsPoller
from omcore.monitor.overview import Overview
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import ClusterView, JobView, NodeView, ProposedMove, replace
from omcore.users.visibility import Sight, alerts_seen, gauges_seen

VIEW_S = 1.0
STEP_S = 0.1
"""The shortest pause between two views; without a change, the next follows after `VIEW_S`."""
FIRST_S = 0.5
"""How long the first view waits for other nodes' jobs."""


class Follow:
    """Sends views of the cluster, as each user may see it."""

    def __init__(
        self,
        context: Context,
        overview: Overview,
        alerts: Alerting,
        news: NewsPoller,
        journal: ClusterJournal,
        best: Callable[[Sequence[NodeView], Sequence[JobView]], ProposedMove | None],
    ) -> None:
        """`best` returns the move that would improve the cluster's balance most."""
        self._context = context
        self._overview = overview
        self._alerts = alerts
        self._best = best
        self._news, self._journal = news, journal

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.Follow: self._follow})

    async def _follow(self, caller: Caller, request: requests.Follow) -> AsyncIterator[ClusterView]:
        context = self._context
        if request.once:
            await self._poll(programs=False)
            yield shown(self._view(), caller.sight)
            return
        polled = asyncio.create_task(self._poll(programs=False))  # most who ask want one view only
        try:
            await asyncio.wait({polled}, timeout=FIRST_S)
            while True:
                changed = context.news
                started = context.now()
                view = self._view()
                yield shown(view, caller.sight)
                moving = any(move.total_s is None for move in view.moves)
                await asyncio.sleep(STEP_S)
                left = VIEW_S - (context.now() - started)
                try:
                    async with asyncio.timeout(max(0.0, left)):
                        await changed.wait()
                    if not moving:
                        await asyncio.sleep(0)
                except TimeoutError:
                    pass
                if polled.done():
                    polled = asyncio.create_task(self._poll(programs=True))
        finally:
            polled.cancel()

    async def _poll(self, programs: bool) -> None:
        await asyncio.gather(self._overview.poll(), self._news.poll(programs))

    def _view(self) -> ClusterView:
        """Return the current cluster view, including the best move and the active alerts."""
        view = self._overview.view()
        return replace(
            view,
            moves=self._journal.with_kept(view.moves),
            best_move=self._best(view.nodes, view.jobs),
            alerts=self._alerts.holding(),
        )


def shown(view: ClusterView, sight: Sight) -> ClusterView:
    """Return the part of the cluster view that a user may see."""
    if sight.whole:
        return replace(view, jobs=sight.jobs(view.jobs)) if sight.user else view
    return replace(
        view,
        nodes=tuple(replace(one, gauges=gauges_seen(sight.eye, one.gauges)) if one.me else one for one in view.nodes),
        jobs=sight.jobs(view.jobs),
        moves=sight.moves(view.moves),
        events=sight.events(view.events),
        alerts=alerts_seen(view.alerts),
    )
