"""The picture of the cluster as a front end follows it: at once, then on every change."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence

from omcore.monitor.alerts import Alerting
from omcore.monitor.overview import Overview
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import ClusterView, JobView, NodeView, ProposedMove, replace
from omcore.users.visibility import Sight, alerts_seen

VIEW_S = 1.0
STEP_S = 0.1
"""Least pause between two views: a second, or this while a move takes its steps."""
FIRST_S = 0.5
"""How long the first view waits for other nodes' jobs."""


class Follow:
    """Sends views of the cluster, as each user may see it."""

    def __init__(
        self,
        context: Context,
        overview: Overview,
        alerts: Alerting,
        best: Callable[[Sequence[NodeView], Sequence[JobView]], ProposedMove | None],
    ) -> None:
        """`best`: the move that helps most, see `Rebalancing`."""
        self._context = context
        self._overview = overview
        self._alerts = alerts
        self._best = best

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.Follow: self._follow})

    async def _follow(self, caller: Caller, request: requests.Follow) -> AsyncIterator[ClusterView]:
        context, overview = self._context, self._overview
        if request.once:
            await overview.poll()
            yield _shown(self._view(), caller.sight)
            return
        polled = asyncio.create_task(overview.poll())
        try:
            await asyncio.wait({polled}, timeout=FIRST_S)
            while True:
                changed = context.news
                started = context.now()
                view = self._view()
                yield _shown(view, caller.sight)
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
                    polled = asyncio.create_task(overview.poll())
        finally:
            polled.cancel()

    def _view(self) -> ClusterView:
        """The cluster now, with what would help and what alerts hold."""
        view = self._overview.view()
        return replace(view, best_move=self._best(view.nodes, view.jobs), alerts=self._alerts.holding())


def _shown(view: ClusterView, sight: Sight) -> ClusterView:
    """The cluster as a user may see it."""
    if sight.whole:
        return view
    return replace(
        view,
        jobs=sight.jobs(view.jobs),
        moves=sight.moves(view.moves),
        events=sight.events(view.events),
        alerts=alerts_seen(view.alerts),
    )
