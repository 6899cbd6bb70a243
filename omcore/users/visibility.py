"""What users of a system engine see of each other's programs: as /proc would show them, or less.  Pure."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable

import msgspec

from omcore.host.linux import procfs
from omcore.types import (
    AlertView,
    EventView,
    Gauges,
    JobView,
    MoveView,
    PastEvent,
    PastProgram,
    ProcKey,
    ProcView,
    SessionView,
    replace,
)
from omcore.types.workflows import BatchView

Eye = Callable[[ProcView], ProcView | None]
"""A filter that returns a process row as a user may see it, or None to hide it."""


class Sight(msgspec.Struct, frozen=True):
    """A user's view of programs: their own in full; other users' not at all (`hides`), by name (`names`) or in full."""

    user: str = ""
    hides: bool = False
    names: bool = False

    @property
    def whole(self) -> bool:
        """Whether the user may see everything."""
        return not (self.hides or self.names)

    @property
    def eye(self) -> Eye | None:
        """The filter that removes from a process list what this user may not see."""
        return eye_of(self.user, self.hides, self.names)

    def jobs(self, jobs: Iterable[JobView]) -> tuple[JobView, ...]:
        """Return the jobs without the details that the user may not see.  /proc shows no queued or ended command."""
        return tuple(jobs) if self.whole and not self.user else jobs_seen(jobs, self.user, self.hides)

    def moves(self, moves: Iterable[MoveView]) -> tuple[MoveView, ...]:
        """Return the moves without the errors and hints that the user may not see."""
        return tuple(
            move if self.whole or move.user == self.user else replace(move, error=withheld(move.error), hint="")
            for move in moves
        )

    def events[Event: (EventView, PastEvent)](self, events: Iterable[Event]) -> tuple[Event, ...]:
        """Filter events: hide alerts about jobs and processes, and anything that names a job's files."""
        if self.whole:
            return tuple(events)
        return tuple(
            replace(one, text=withheld(one.text)) if one.kind in ("refused", "taken back") else one
            for one in events
            if one.kind != "kept" and not one.private
        )


FIGURES = Sight(hides=True)
"""What read-only members may see."""


def withheld(reason: str) -> str:
    """Return a placeholder for the reason why a job cannot move, since that names its files and processes."""
    return reason and "its owner can see why: omview can-move"


def proc_hides(mountinfo: str) -> bool:
    """Return whether /proc hides other users' processes (hidepid), by the text of /proc/self/mountinfo."""
    found = [one for one in procfs.parse_mounts(os.fsencode(mountinfo)) if (one.point, one.kind) == ("/proc", "proc")]
    options = found[-1].super_options if found else []  # the last one is the one that is seen
    return any(word.startswith("hidepid=") and word not in ("hidepid=0", "hidepid=off") for word in options)


def eye_of(user: str, hides: bool, names: bool) -> Eye | None:
    """Return the process filter for a local user ("": a user of another node); None if nothing is hidden."""
    if not hides and not names:
        return None

    def see(row: ProcView) -> ProcView | None:
        if user and row.user == user:
            return row
        return None if hides else replace(row, command=f"[{row.name}]")

    return see


def seen(eye: Eye | None, rows: Iterable[ProcView]) -> tuple[ProcView, ...]:
    """Apply a visibility filter to process rows."""
    if eye is None:
        return tuple(rows)
    return tuple(shown for row in rows if (shown := eye(row)) is not None)


def programs_seen(eye: Eye | None, programs: Iterable[PastProgram]) -> tuple[PastProgram, ...]:
    """Apply a visibility filter to past programs, of which only the names are stored."""
    if eye is None:
        return tuple(programs)

    def row(one: PastProgram) -> ProcView:
        return ProcView(
            key=ProcKey(0, 0, 0),
            ppid=0,
            user=one.user,
            state="",
            cpu_percent=0.0,
            rss_bytes=0,
            cpu_time_s=0.0,
            threads=0,
            name=one.name,
            command="",
        )

    return tuple(one for one in programs if eye(row(one)) is not None)


def gauges_seen(eye: Eye | None, gauges: Gauges | None) -> Gauges | None:
    """Apply a visibility filter to the busiest programs in a node's gauges."""
    return replace(gauges, programs=programs_seen(eye, gauges.programs)) if gauges and gauges.programs else gauges


def jobs_seen(jobs: Iterable[JobView], user: str, hides: bool = False) -> tuple[JobView, ...]:
    """Reduce other users' jobs to their names; if /proc hides processes, also remove program and PID."""

    def see(job: JobView) -> JobView:
        job = replace(job, why_not=withheld(job.why_not), note="", note_about="", staying=(), output="")
        job = replace(job, reason="", cwd="")
        job = replace(job, batch=job.batch and _batch_seen(job.batch, hides))
        return replace(job, command=(), pid=0) if hides else replace(job, command=job.command[:1])

    return tuple(job if user and job.user == user else see(job) for job in jobs)


def _batch_seen(batch: BatchView, hides: bool) -> BatchView:
    """Keep only the workflow of which a job is a step.  Its name may be that of a program."""
    workflow = batch.workflow
    return BatchView(workflow=replace(workflow, name="workflow") if workflow and hides else workflow)


def alerts_seen(alerts: Iterable[AlertView]) -> tuple[AlertView, ...]:
    """Return only the alerts about nodes, for users who may see no more than the names of others' programs."""
    return tuple(alert for alert in alerts if not (alert.job or alert.pid))


def sessions_seen(sessions: Iterable[SessionView], user: str, node: int | None = None) -> tuple[SessionView, ...]:
    """Reduce other users' sessions to what `who` shows: no programs and no outgoing connections.

    `node` restricts this to one node's sessions; None means all.
    """

    def is_whole(session: SessionView) -> bool:
        return bool(user and session.user == user) or node not in (None, session.key.node)

    return tuple(
        session if is_whole(session) else replace(session, front="", procs=(), out=(), inside="")
        for session in sessions
        if is_whole(session) or not session.detached
    )
