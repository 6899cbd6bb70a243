"""A job with its parts, as one thing over several nodes.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from omcore.types import ClusterView, JobId, JobState, JobView, ProcView, replace

DEPUTY = "omview-deputy"


def parts_of(view: ClusterView, job: JobView) -> list[JobView]:
    """Return the running parts of a job, and theirs."""
    found = {job.id: job}  # by id: other nodes name the jobs, and could name a circle
    while more := [one for one in view.jobs if one.part_of in found and one.id not in found]:
        found |= {one.id: one for one in more}
    return [one for one in found.values() if one is not job and one.state is not JobState.ENDED]


def summed(view: ClusterView, job: JobView) -> JobView:
    """Return the job with the CPU and memory of its parts counted in."""
    every = job, *parts_of(view, job)
    cpu = [one.cpu_percent for one in every if one.cpu_percent is not None]
    size = [one.rss_bytes for one in every if one.rss_bytes is not None]
    return replace(job, cpu_percent=sum(cpu) if cpu else None, rss_bytes=sum(size) if size else None)


def with_parts(view: ClusterView, jobs: Sequence[JobView]) -> list[JobView]:
    """Return these jobs, each followed by all its parts."""
    parts = {job.id: sorted(parts_of(view, job), key=lambda part: part.name) for job in jobs}
    below = {part.id for some in parts.values() for part in some}
    return [one for job in jobs if job.id not in below for one in (job, *parts[job.id])]


def is_deputy(proc: ProcView) -> bool:
    """Test if a process only stands for a part.  Lists show the part instead."""
    return proc.job is not None and proc.name == DEPUTY


def parents(procs: Iterable[ProcView]) -> dict[JobId, tuple[int, int]]:
    """Return node and PID of the parent of each part: that of its deputy."""
    deputies = ((proc.command.split(), proc) for proc in procs if is_deputy(proc))
    return {JobId(words[1]): (proc.key.node, proc.ppid) for words, proc in deputies if len(words) > 1}
