"""Reports what became of this node's jobs in a drain or shutdown, after the next boot and on request."""

from __future__ import annotations

import logging

from omcore.runtime.context import Context
from omcore.scheduling.driver.departed_jobs import Departed
from omcore.scheduling.driver.leaving_job import LeavingJob
from omcore.types import DrainView, Leaving

log = logging.getLogger(__name__)

MOST = 20  # jobs reported individually; the rest are only counted


def fates(departed: Departed) -> list[LeavingJob]:
    """Return the jobs that left this node, followed by those that ended with it."""
    left = [
        LeavingJob(one.job, one.name, one.home, dest=one.dest, state=Leaving.LEFT, user=one.user)
        for one in departed.jobs.values()
    ]
    ended = [
        LeavingJob(one.job, one.name, one.home, state=Leaving.ENDED, why=one.why, hint=one.hint)
        for one in departed.stayed
    ]
    return left + ended


def tell(context: Context, departed: Departed) -> None:
    """Emit events after a boot that say what became of each job at shutdown."""
    me, cluster = context.info.name, context.cluster
    for one in fates(departed)[:MOST]:
        if one.dest is not None:
            kind, text = "moved", f"left for {cluster.name(one.dest)} before {me} went down"
        else:
            kind, text = "error", farewell(me, one.why)
        log.info("after boot job=%s name=%s: %s", one.job[:8], one.name, text)
        cluster.event(kind, one.name, text)
    if departed.jobs:
        count = len(departed.jobs)
        left, them = ("1 job", "it") if count == 1 else (f"{count} jobs", "them")
        cluster.event("set", me, f"{left} left before the machine went down; omview undrain {me} brings {them} back")
    if departed.stayed:
        count = len(departed.stayed)
        cluster.event(
            "error", me, f"{count} job{'s' if count > 1 else ''} ended as it went down: omview drain {me} --last"
        )


def summary(view: DrainView) -> str:
    """Return the event text for a drain or similar operation, such as "drain: 2 jobs moved, 1 stayed"."""
    moved = sum(row.state is Leaving.LEFT for row in view.rows)
    words = [f"{view.what}: {moved} job{'s' * (moved != 1)} moved"]
    words += [f"{len(view.staying)} stayed"] * bool(view.staying)
    words += [f"{len(view.unseen)} not seen running elsewhere"] * bool(view.unseen)
    return ", ".join(words)


def farewell(me: str, why: str) -> str:
    """Return the end message for a job that could not leave before a shutdown."""
    return f"ended as {me} went down" + (f", because it could not leave: {why}" if why else "")
