"""Whole terminals: the shells of a session that could move, and how to get back one that a reboot has closed.  Pure."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from omcore.common.text import clean
from omcore.language.programs import MULTIPLEXERS, SHELLS
from omcore.types import ClusterView, JobState, JobView, SessionProc, SessionView
from omview.model.cluster import live_jobs, node_name


def program_name(proc: SessionProc) -> str:
    """Return "bash" for "-bash" or "/bin/bash -l"."""
    return proc.command.partition(" ")[0].rpartition("/")[2].lstrip("-")


def shells_of(session: SessionView, first: SessionProc | None) -> list[tuple[SessionProc, str]]:
    """Return the shell of a login or of each pane, with the name of its busiest program.

    That of `first` leads, and idle ones come last.
    """
    found, at = [], 0
    while at < len(session.procs):
        proc, at = session.procs[at], at + 1
        below = _below(proc, session.procs[at:])
        has_panes = any(program_name(one).rstrip(":") in MULTIPLEXERS for one in below)
        if proc.program or proc.job:
            at += len(below)
        elif program_name(proc) in SHELLS and not has_panes:
            busiest = max(below, key=lambda one: (one.program, one.cpu_percent), default=None)
            found.append(((first not in below, not below), proc, program_name(busiest) if busiest else ""))
            at += len(below)
    return [(shell, name) for _, shell, name in sorted(found, key=lambda row: row[0])]


def _below(proc: SessionProc, following: tuple[SessionProc, ...]) -> list[SessionProc]:
    return list(takewhile(lambda one: one.depth > proc.depth, following))


def without_terminal(view: ClusterView) -> list[JobView]:
    """Return the jobs that ran in a terminal when they were adopted, and have none now."""
    alive = (job for job in live_jobs(view) if job.state is not JobState.LOST and not job.suspended)
    return [job for job in alive if job.adopted_pid and job.stdio != "pipes" and not job.attached]


def ways_back(view: ClusterView, jobs: Sequence[JobView]) -> list[str]:
    """Return `way_back` for each job.  Shells are all named alike, so their directories tell them apart."""
    differ = len({job.cwd for job in jobs}) > 1
    return [way_back(view, job, with_directory=differ) for job in sorted(jobs, key=lambda job: job.name)]


def way_back(view: ClusterView, job: JobView, with_directory: bool = False) -> str:
    """Return the sentence with the command that gives a job a terminal again."""
    name, where = clean(job.name, 64), "" if job.home == view.number else f", on {node_name(view, job.home)}"
    directory = f" (from {clean(job.cwd, 200)})" if with_directory and job.cwd else ""
    return f"{name}{directory} has lost its terminal. To get it back{where}: omview attach {name}"
