"""Ends a job that has lost a part.  Its program never asked to depend on that node, and cannot know what is missing.

A part counts when its deputy is to hear of its end.  One that has ended without a deputy never left its job.
"""

from __future__ import annotations

import signal

from omcore.common.text import clean
from omcore.handoff.records import How
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.types import JobId, replace


def settle(jobs: Jobs, part: HomeJob) -> bool:
    """Record in a job what the end of its part means for it.  Return whether the job ends with the part."""
    end, outcome, whole = part.end, part.outcome, jobs.ancestry(part)[-1]
    if end is None or outcome is None or whole.end is not None:
        return False
    words = f"its part {part.meta.name} is gone: {outcome.reason.removeprefix('lost: ')}"
    if outcome.kind == "interrupted" or end.how in (How.DROPPED, How.SUPERSEDED):
        end_job(jobs, whole.id, words)
        return True
    if end.cause == "write" and not whole.meta.spoiled:  # its parent may not look at its status
        whole.write_down(replace(whole.meta, spoiled=clean(f"its part {part.meta.name} has failed: {end.text}", 300)))
    return False


def end_job(jobs: Jobs, job: JobId, words: str) -> None:
    """Record that a job has lost a part, and kill all the rest of it."""
    if job not in jobs.homes or (whole := jobs.ancestry(jobs.homes[job])[-1]).end is not None:
        return
    if not whole.meta.lost_part:
        whole.write_down(replace(whole.meta, lost_part=clean(words, 300)))
    for one in jobs.family(whole.id):
        one.signal(signal.SIGKILL)
