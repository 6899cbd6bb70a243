"""Waits for jobs of any home to end.

The engine holds each question until the jobs have ended, or for a moment, so that their progress can be shown.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from omcore.errors import UsageError
from omcore.types import ClusterView, JobId, JobState, JobView, NodeState

FIRST_S, LONGEST_S = 0.1, 1.0
MOST_MISSES = 10  # an engine that has just started does not know all jobs yet
Look = Callable[[set[JobId], float], Awaitable[ClusterView]]
"""As `Client.view_with`."""


async def watch(look: Look, jobs: Sequence[JobId]) -> AsyncIterator[dict[JobId, JobView]]:
    """Yield the latest view of each job until all have ended.  Raises `UsageError` for one that nobody knows."""
    found: dict[JobId, JobView] = {}
    left, misses, hold_s = set(jobs), Counter[JobId](), 0.0
    while left:
        until = time.monotonic() + hold_s
        view = await look(left, hold_s)
        seen = {job.id: job for job in view.jobs if job.id in left}
        silent = {node.number for node in view.nodes if node.state is not NodeState.UP}
        missing = (job for job in left - seen.keys() if job not in found or found[job].home not in silent)
        misses = Counter({job: misses[job] + 1 for job in missing})
        if gone := [job for job, count in misses.items() if count > MOST_MISSES]:
            raise UsageError(f"Job {gone[0][:8]} is not known any more, nor is its status.", "See: omview jobs --all")
        found |= seen
        left -= (ended := {job.id for job in seen.values() if has_ended(job)})
        if found.keys() >= set(jobs):
            yield dict(found)
        if not ended:  # the answer comes at once if no engine knows the job, or its home is silent
            await asyncio.sleep(until - time.monotonic())
        hold_s = min(LONGEST_S, 1.5 * hold_s or FIRST_S)


def has_ended(job: JobView) -> bool:
    """Return True if a job has ended, or is lost and cannot be restored from a checkpoint."""
    restorable = job.checkpoints is not None and job.checkpoints.age_s is not None and not job.timed_out
    return job.state is JobState.ENDED or (job.state is JobState.LOST and not restorable)
