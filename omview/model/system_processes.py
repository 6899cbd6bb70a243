"""Identifies omview's own processes and kernel threads, and warns about the effects of killing them.  Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from omcore.language.programs import WITNESS
from omcore.types import ClusterView, ProcView
from omview.model.cluster import job_label, live_jobs
from omview.model.parts import DEPUTY

BUSY_PERCENT = 50.0  # processes this busy are always listed, because any program can use such a name
_PYTHON_WITH_OURS = re.compile(
    r"\S*python[\d.]* (?:-\w )*(?:omview|from omview\.__main__|omcore\.\S+|\S*/omview|\S*/omcore/\S+\.py)(?: |$)"
)


def has_our_name(name: str) -> bool:
    """Return True for omview's own process names, such as omview and omview-pod."""
    return name.partition("-")[0] == "omview"


def is_ours(proc: ProcView) -> bool:
    """Return True for engines, pods, deputies, workers and front ends."""
    if proc.job is not None:
        return False
    return has_our_name(proc.name) or proc.command == WITNESS or _PYTHON_WITH_OURS.match(proc.command) is not None


def is_kernel(proc: ProcView) -> bool:
    """Return True for a thread of the kernel."""
    return not proc.rss_bytes and proc.command.startswith("[") and proc.state != "Z" and proc.job is None


def is_hidden(proc: ProcView) -> bool:
    """Return True if the process list hides this process by default."""
    return proc.cpu_percent < BUSY_PERCENT and (is_kernel(proc) or is_ours(proc))


def kill_consequences(proc: ProcView, every: Iterable[ProcView] = (), view: ClusterView | None = None) -> str:
    """Return a warning about the effects of killing one of omview's processes, or "" for any other process."""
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
