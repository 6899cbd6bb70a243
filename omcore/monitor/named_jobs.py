"""Answers a question about given jobs, at a cost that does not grow with the number of other jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.jobs.waiting import until
from omcore.monitor.follow import FIRST_S, shown
from omcore.monitor.overview import Overview
from omcore.protocol import messages, requests
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import ClusterView, JobId, JobState, JobView, NodeId

REPORT_S = 3.0
"""How long a question waits for the first report of a job's runner to a new engine."""
ANSWER_S = 3.0  # of another home, beyond the time for which it holds the question


class NamedJobs:
    """Builds views that have only the jobs which a front end has named."""

    def __init__(self, jobs: Jobs, overview: Overview, kept: Callable[[JobId], Awaitable[JobView | None]]) -> None:
        """`kept` returns the result of a job that has ended long ago."""
        self._jobs, self._context, self._overview, self._kept = jobs, jobs.context, overview, kept
        self._began = jobs.context.now()

    def handlers(self) -> Handlers:
        return Handlers(nodes={messages.AwaitEnds: self._answer}, front_ends={requests.AskAbout: self._about})

    async def _about(self, caller: Caller, request: requests.AskAbout) -> ClusterView:
        ids, until_s = set(map(JobId, filter(valid_job_id, request.words))), self._context.now() + request.hold_s
        if request.hold_s:
            await self._jobs.until_ended(ids, request.hold_s)
        await self._hear_runners(request.words)
        views = await self._here(request.words)
        if request.hold_s and (missing := ids - {view.id for view in views}):
            views += await self._elsewhere(missing, max(0.0, until_s - self._context.now()))
        return shown(self._overview.view_of(views), caller.sight)

    async def _here(self, words: Sequence[str]) -> list[JobView]:
        views = [view for view in self._jobs.views_of(*words) if view.end != "superseded"]
        missing = set(filter(valid_job_id, words)) - {view.id for view in views}
        return views + [view for word in missing if (view := await self._kept(JobId(word)))]

    async def _elsewhere(self, jobs: set[JobId], hold_s: float) -> list[JobView]:
        """Let other homes hold the question.  A job that is lost or in doubt is left out: it may have a new home."""
        question, homes = messages.AwaitEnds(tuple(jobs), hold_s), self._overview.homes_of(jobs)
        answers = await self._context.ask_all(homes, question, messages.Jobs, hold_s + ANSWER_S)
        told = (view for answer in answers.told.values() for view in answer.homes)
        return [view for view in told if view.id in jobs and view.state not in (JobState.LOST, JobState.DOUBT)]

    async def _answer(self, asker: NodeId, question: messages.AwaitEnds) -> messages.Jobs:
        await self._jobs.until_ended(question.jobs, question.hold_s)
        views = [view for view in await self._here(question.jobs) if view.id in question.jobs]
        return messages.Jobs(self._overview.sight_of(asker).jobs(views), (), ())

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
