"""Verifies that drained jobs run at their destinations before the node is declared safe to reboot.

A completed move only means that the copy was resumed, not that the program kept running.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from omcore.monitor.overview import Overview
from omcore.runtime.context import Context
from omcore.scheduling.driver.drain_plan import DrainPlan
from omcore.scheduling.driver.leaving_job import LeavingJob
from omcore.types import JobState, JobView, Leaving

SEEN_S = 5.0
LOOK_S = 0.3  # also before the first check: a job that a move kills or stops shows it at once


async def look(context: Context, overview: Overview, plan: DrainPlan, going: Iterable[LeavingJob]) -> None:
    """Poll the homes for up to `SEEN_S` until all moved jobs run elsewhere; set `unseen` on those that do not."""
    left = [one for one in going if one.state is Leaving.LEFT or (one.state is Leaving.ENDED and one.began)]
    until = context.now() + SEEN_S
    while left:
        await asyncio.sleep(LOOK_S)
        await asyncio.gather(*(overview.ask(home) for home in {one.home for one in left} - {context.me}))
        views = {view.id: view for view in overview.jobs()}
        for one in left:
            one.unseen = _unseen(context, one, views.get(one.job))
        # A home lists neither parts nor tasks once they have ended; their job or list tells how.
        unlisted = [one for one in left if one.job not in views]
        for one, ended in zip(unlisted, await asyncio.gather(*map(plan.has_ended, unlisted)), strict=True):
            one.unseen = "" if ended else one.unseen
        left = [one for one in left if one.unseen and not _over(views.get(one.job))]
        if context.now() >= until:
            return


def _over(view: JobView | None) -> bool:
    return view is not None and view.state in (JobState.ENDED, JobState.LOST)


def _unseen(context: Context, one: LeavingJob, view: JobView | None) -> str:
    """Describe a job that is not running elsewhere; return "" if it is, or if it ended successfully."""
    if view is None:
        return "its home does not list it"
    if view.state is JobState.ENDED:
        how = (
            f"ended with status {view.status}"
            if (view.status or 0) > 0
            else f"was ended by signal {-(view.status or 0)}"
        )
        return f"it {how} as it was moved" if view.status else ""
    if view.node == context.info.number:
        return "its home says that it is still here"
    where = context.cluster.name(context.cluster.numbers[view.node]) if view.node in context.cluster.numbers else "?"
    if view.state is JobState.STOPPED:
        return "" if one.stood else f"it is stopped on {where}"
    return "" if view.state is JobState.RUNNING else f"its home reports it as {view.state.value} on {where}"
