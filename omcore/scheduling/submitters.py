"""Finds out who submits a batch job.  The jobs of one submitter are the steps of a workflow."""

from __future__ import annotations

import functools
import hashlib
import signal
from itertools import takewhile

import msgspec

from omcore.host.linux import procfs
from omcore.jobs.job_names import name_of
from omcore.jobs.registry import Jobs
from omcore.types import JobId

_IGNORED_SIGNALS = 33  # the field of /proc/PID/stat


class Submitter(msgspec.Struct, frozen=True):
    """A job, or a program outside of omview."""

    workflow: str  # its id
    name: str
    job: JobId = JobId("")
    pid: int = 0
    start: int = 0  # of that process, in clock ticks since boot

    def runs(self, jobs: Jobs) -> bool:
        """Return whether it may submit more."""
        if not self.job:
            return _start_of(self.pid, int(jobs.context.now())) == self.start
        if (home := jobs.homes.get(self.job)) is not None:
            return home.end is None or bool(home.suspended)
        return self.job in jobs.queued and not jobs.queued[self.job].ended


def of_job(job: JobId, name: str) -> Submitter:
    """Return a job or a list as a submitter."""
    return Submitter(_id(job), name, job)


def of_process(pid: int, home: str, uid: int) -> Submitter | None:
    """Return the program that has started this `sbatch`; None if a person has typed it.

    A shell gives each typed command a process group, which its children inherit.  So the program is the oldest
    ancestor in that group.  Only `$(sbatch)` stays in the shell's own group, and the shell ignores Ctrl+Z.
    """
    if not (lineage := procfs.lineage(pid) if pid else []):
        return None
    group = lineage[0].pgid
    # A group that is led from another PID namespace is 0, as in a lab.  So may be that of init, which adopts orphans.
    above = (one for one in lineage[1:] if group or one.pid != 1)
    if not (ancestors := list(takewhile(lambda one: one.pgid == group and not _controls_jobs(one), above))):
        return None
    top = ancestors[-1]
    workflow = _id(f"{home} {uid} {top.pid} {top.start}")
    return Submitter(workflow, f"{name_of(top.name)}-{top.pid}", pid=top.pid, start=top.start)


def _controls_jobs(process: procfs.Stat) -> bool:
    return bool(process.field(_IGNORED_SIGNALS) >> (signal.SIGTSTP - 1) & 1)


def _id(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


@functools.lru_cache(256)
def _start_of(pid: int, _second: int) -> int:
    """Read it once a second, although each step asks."""
    return next((one.start for one in procfs.stats([pid]) if not one.ended), 0)
