"""omview's own processes and the kernel's: which they are, and what ends with them.  Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from omcore.types import ClusterView, ProcView
from omview.model.cluster import job_label, live_jobs
from omview.model.parts import DEPUTY

BUSY_PERCENT = 50.0  # from here on they are listed all the same: any program can take such a name
_PYTHON_WITH_OURS = re.compile(
    r"\S*python[\d.]* (?:-\w )*(?:omview|from omview\.__main__|omcore\.\S+|\S*/omview|\S*/omcore/\S+\.py)(?: |$)"
)


def has_our_name(name: str) -> bool:
    """True for omview, omview-pod and their like."""
    return name.partition("-")[0] == "omview"


def is_ours(proc: ProcView) -> bool:
    """True for engines, pods, deputies, workers and front ends."""
    if proc.job is not None:
        return False
    return has_our_name(proc.name) or _PYTHON_WITH_OURS.match(proc.command) is not None


def is_kernel(proc: ProcView) -> bool:
    """True for a thread of the kernel."""
    return not proc.rss_bytes and proc.command.startswith("[") and proc.state != "Z" and proc.job is None


def is_hidden(proc: ProcView) -> bool:
    """True if the list leaves a process out until somebody asks for it."""
    return proc.cpu_percent < BUSY_PERCENT and (is_kernel(proc) or is_ours(proc))


def holds(proc: ProcView, every: Iterable[ProcView] = (), view: ClusterView | None = None) -> str:
    """Return what else suffers when this process is killed; "" if it is none of ours."""
    if not is_ours(proc):
        return ""
    if proc.name == "omview-pod":
        below = {one.job for one in every if (one.key.node, one.ppid) == (proc.key.node, proc.key.pid)}
        name = next(
            (f"the job {job_label(job)}" for job in (live_jobs(view) if view else ()) if job.id in below), "a job"
        )
        return f"Killing this also ends {name}."
    if proc.name == DEPUTY or re.search(r"omview (?:run|attach) ", proc.command):
        return "This is a job's deputy. It forwards signals to the job."
    if proc.name == "omview" or re.search(r"(?:omview|main\(\)) serve\b", proc.command):
        return "This is omview. Without its engine a node is lost; its jobs keep running."
    return "This is part of omview: a move or a job may fail without it."
