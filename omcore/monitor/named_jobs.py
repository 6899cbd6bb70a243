"""Answers a question about given jobs of this home, at a cost that does not grow with the number of other jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.jobs.waiting import until
from omcore.monitor.follow import FIRST_S, shown
from omcore.monitor.overview import Overview
from omcore.protocol import requests
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import ClusterView, JobId, JobView

REPORT_S = 3.0
"""How long a question waits for the first report of a job's runner to a new engine."""


class NamedJobs:
    """Builds views that have only the jobs which a front end has named."""

    def __init__(self, jobs: Jobs, overview: Overview, kept: Callable[[JobId], Awaitable[JobView | None]]) -> None:
        """`kept` returns the result of a job that has ended long ago."""
        self._jobs, self._context, self._overview, self._kept = jobs, jobs.context, overview, kept
        self._began = jobs.context.now()

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.AskAbout: self._about})

    async def _about(self, caller: Caller, request: requests.AskAbout) -> ClusterView:
        await self._hear_runners(request.words)
        views = [view for view in self._jobs.views_of(*request.words) if view.end != "superseded"]
        missing = set(filter(valid_job_id, request.words)) - {view.id for view in views}
        views += [view for word in missing if (view := await self._kept(JobId(word)))]
        return shown(self._overview.view_of(views), caller.sight)

    async def _hear_runners(self, words: Sequence[str]) -> None:
        """Get the metrics of these jobs.  Until its runner has reported, a job would seem to be starting again."""
        context, wanted = self._context, set(words)
        named = (home for home in self._jobs.homes.values() if home.id in wanted or home.meta.name in wanted)
        homes = [home for home in named if home.end is None and not home.launching]
        if (left_s := self._began + REPORT_S - context.now()) > 0:
            await until(context, lambda: all(home.streams.started or home.end for home in homes), left_s)
        runners = {home.runner for home in homes} - {context.me} - context.lost()
        if polls := [context.spawn(self._overview.poll_one(node)) for node in runners]:
            await asyncio.wait(polls, timeout=FIRST_S)
