"""Combines a job and its parts on other nodes into one unit.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from omcore.types import ClusterView, JobId, JobState, JobView, ProcView, replace

DEPUTY = "omview-deputy"


class Families:
    """An index of the parts of each job in one cluster snapshot."""

    def __init__(self, view: ClusterView) -> None:
        self._below: dict[JobId, list[JobView]] = {}
        for job in view.jobs:
            if job.part_of and job.state is not JobState.ENDED:
                self._below.setdefault(job.part_of, []).append(job)

    def parts_of(self, job: JobView) -> list[JobView]:
        """Return a job's live parts, including nested ones, sorted by name."""
        found, seen = [job], set()  # the data comes from other nodes and could contain a cycle
        for one in found:  # the list grows during the loop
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
    """Return True if the process is the deputy of a part. Listings show the part instead."""
    return proc.job is not None and proc.name == DEPUTY


def part_behind(proc: ProcView) -> JobId | None:
    """Return the part for which a process stands, if it is a deputy."""
    words = proc.command.split() if is_deputy(proc) else ()
    return JobId(words[1]) if len(words) > 1 else None


def parents(procs: Iterable[ProcView]) -> dict[JobId, tuple[int, int]]:
    """Map each part to the (node, PID) of its deputy's parent, under which the process tree shows the part."""
    return {part: (proc.key.node, proc.ppid) for proc in procs if (part := part_behind(proc))}


def whole_jobs(procs: Iterable[ProcView], view: ClusterView, *, parts: bool) -> list[tuple[ProcView, int]]:
    """Return each job's root process with the totals of the whole job, and the number of its other processes."""
    members: dict[JobId, list[ProcView]] = {}
    for proc in procs:
        if proc.job and not is_deputy(proc):
            members.setdefault(proc.job, []).append(proc)
    families, found = Families(view), []
    for job in view.jobs:
        away = [proc for part in (families.parts_of(job) if parts else ()) for proc in members.get(part.id, ())]
        own = members.get(job.id, [])
        for root in (proc for proc in own if proc.root):  # two, while it moves
            every = [proc for proc in own if proc.key.node == root.key.node] + away
            whole = added_up(root, every)
            if root.key.node == job.node:  # its node also counts children that are too short-lived for any list
                cpu = (families.summed(job) if parts else job).cpu_percent
                cpu_s = max(whole.cpu_time_s, job.cpu_s or 0.0)
                whole = replace(whole, cpu_percent=whole.cpu_percent if cpu is None else cpu, cpu_time_s=cpu_s)
            found.append((whole, len(every) - 1))
    return found


def added_up(row: ProcView, procs: Sequence[ProcView]) -> ProcView:
    """Return `row` with the summed metrics of `procs` and the most active of their states."""
    return replace(
        row,
        state=min((proc.state for proc in procs), key="RDSTtZI".find),
        cpu_percent=sum(proc.cpu_percent for proc in procs),
        rss_bytes=sum(proc.rss_bytes for proc in procs),
        cpu_time_s=sum(proc.cpu_time_s for proc in procs),
        threads=sum(proc.threads for proc in procs),
        disk_bps=_known_sum([proc.disk_bps for proc in procs]),
        net_bps=_known_sum([proc.net_bps for proc in procs]),
        gpu_percent=sum(proc.gpu_percent for proc in procs),
        gpu_bytes=sum(proc.gpu_bytes for proc in procs),
    )


def _known_sum(rates: list[int | None]) -> int | None:
    return sum(filter(None, rates)) or (None if None in rates else 0)
