"""A job with its parts, as one thing over several nodes.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from omcore.types import ClusterView, JobId, JobState, JobView, ProcView, replace

DEPUTY = "omview-deputy"


class Families:
    """Which parts belong to which job, in one picture of the cluster."""

    def __init__(self, view: ClusterView) -> None:
        self._below: dict[JobId, list[JobView]] = {}
        for job in view.jobs:
            if job.part_of and job.state is not JobState.ENDED:
                self._below.setdefault(job.part_of, []).append(job)

    def parts_of(self, job: JobView) -> list[JobView]:
        """Return the running parts of a job, and theirs, by name."""
        found, seen = [job], set()  # other nodes name the jobs, and could name a circle
        for one in found:  # grows
            if one.id not in seen:
                seen.add(one.id)
                found += self._below.get(one.id, ())
        return sorted(found[1:], key=lambda part: part.name)

    def summed(self, job: JobView) -> JobView:
        """Return the job with the CPU and memory of its parts counted in."""
        every = job, *self.parts_of(job)
        cpu = [one.cpu_percent for one in every if one.cpu_percent is not None]
        size = [one.rss_bytes for one in every if one.rss_bytes is not None]
        return replace(job, cpu_percent=sum(cpu) if cpu else None, rss_bytes=sum(size) if size else None)

    def with_parts(self, jobs: Sequence[JobView]) -> list[JobView]:
        """Return these jobs, each followed by all its parts."""
        below = {part.id for job in jobs for part in self.parts_of(job)}
        return [one for job in jobs if job.id not in below for one in (job, *self.parts_of(job))]


def is_deputy(proc: ProcView) -> bool:
    """Test if a process only stands for a part.  Lists show the part instead."""
    return proc.job is not None and proc.name == DEPUTY


def parents(procs: Iterable[ProcView]) -> dict[JobId, tuple[int, int]]:
    """Return node and PID of the parent of each part: that of its deputy."""
    deputies = ((proc.command.split(), proc) for proc in procs if is_deputy(proc))
    return {JobId(words[1]): (proc.key.node, proc.ppid) for words, proc in deputies if len(words) > 1}
