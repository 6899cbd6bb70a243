"""Adopted jobs whose terminal is gone, as after a reboot of their home, and how to get it back.  Pure."""

from __future__ import annotations

from omcore.common.text import clean
from omcore.types import ClusterView, JobState, JobView
from omview.model.cluster import live_jobs, node_name


def without_terminal(view: ClusterView) -> list[JobView]:
    """Return the jobs that ran in a terminal when they were adopted, and have none now."""
    alive = (job for job in live_jobs(view) if job.state is not JobState.LOST and not job.suspended)
    return [job for job in alive if job.adopted_pid and job.stdio == "pty" and not job.attached]


def way_back(view: ClusterView, job: JobView) -> str:
    """Return the sentence with the command that gives a job a terminal again."""
    name, where = clean(job.name, 64), "" if job.home == view.number else f", on {node_name(view, job.home)}"
    return f"{name} has lost its terminal. To get it back{where}: omview attach {name}"
