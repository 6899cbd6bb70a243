"""The picture of the cluster as a front end follows it: at once, then on every change."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence

from omcore.linux.user_name import user_name
from omcore.monitor.alerts import Alerting
from omcore.monitor.overview import Overview
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import Actor, ClusterView, JobView, NodeView, ProposedMove, replace
from omcore.users.permissions import Permissions
from omcore.users.rules import ROOT
from omcore.users.visibility import alerts_seen, jobs_seen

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
        permissions: Permissions,
        overview: Overview,
        alerts: Alerting,
        best: Callable[[Sequence[NodeView], Sequence[JobView]], ProposedMove | None],
    ) -> None:
        """`best`: the move that helps most, see `Rebalancing`."""
        self._context = context
        self._permissions = permissions
        self._overview = overview
        self._alerts = alerts
        self._best = best

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.Follow: self._follow})

    async def _follow(self, caller: Caller, request: requests.Follow) -> AsyncIterator[ClusterView]:
        context, overview = self._context, self._overview
        if request.once:
            await overview.poll()
            yield self._shown(self._view(), caller.actor)
            return
        polled = asyncio.create_task(overview.poll())
        try:
            await asyncio.wait({polled}, timeout=FIRST_S)
            while True:
                changed = context.news
                started = context.now()
                view = self._view()
                yield self._shown(view, caller.actor)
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

    def _shown(self, view: ClusterView, actor: Actor) -> ClusterView:
        """The cluster as this user may see it."""
        permissions = self._permissions
        if actor.uid == ROOT or not (permissions.names_only or permissions.hides):
            return view
        jobs = jobs_seen(view.jobs, user_name(actor.uid), permissions.hides)
        return replace(view, jobs=jobs, alerts=alerts_seen(view.alerts))
