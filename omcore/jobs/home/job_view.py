"""Describes a job whose home is here to front ends and other nodes."""

from __future__ import annotations

import os
import time

from omcore.common.text import clean
from omcore.jobs.home.exit_messages import kind_of_end
from omcore.jobs.home.input_marks import input_note
from omcore.jobs.home.interfaces import JobAtHome
from omcore.jobs.home.use_record import UseRecord
from omcore.jobs.info import CWD_CHARS
from omcore.types import DoubtView, JobState, JobView, Movable
from omcore.types.queue import STALLED
from omcore.types.saved import FOR_ROOM


def job_view(home: JobAtHome, state: JobState, doubt: DoubtView | None, use: UseRecord) -> JobView:
    """Return the job as front ends show it; its runner adds the metrics."""
    meta = home.meta
    tty = "pty" if meta.tty == (0, 1, 2) else "mixed" if meta.tty else "pipes"
    movable = Movable.LOCKED if meta.locked else Movable.MOVING if state is JobState.MOVING else Movable.UNKNOWN
    outcome = home.outcome
    note = (outcome and outcome.reason) or home.held_call or home.note or home.waits_for
    return JobView(
        id=meta.id,
        name=meta.name,
        command=meta.command,
        user=meta.user,
        home=home.context.info.number,
        node=home.context.cluster.number(home.runner),
        pid=0,
        state=state,
        locked=meta.locked,
        moves=meta.moves,
        age_s=max(0.0, (meta.ended or time.time()) - meta.started),
        stdio=tty,
        attached=home.terminal.attached,
        status=home.status,
        note=home.with_remark(_end_note(home) or "; ".join(filter(None, (note, input_note(home))))),
        checkpoints=home.checkpoints.view() if home.checkpoints else None,
        movable=Movable.NO if home.end else movable,
        doubt=doubt,
        wishes=meta.wishes,
        generation=home.machine.book.generation,
        part_of=meta.part_of,
        net=meta.ties.net,
        ports=() if home.given_up else meta.ties.ports,
        home_ports=meta.ties.home_ports,
        suspended=home.suspended,
        request=meta.request,
        task_of=meta.task_of,
        end=kind_of_end(home.end, outcome) if home.end and outcome else "",
        note_about=_note_about(home),
        stalled=bool(home.held_call),
        ended_at=meta.ended,
        adopted_pid=0 if meta.part_of else meta.deputy,
        cancelled=outcome is not None and outcome.kind == "cancelled",
        timed_out=meta.timed_out,
        output=clean(os.path.join(meta.cwd, file), 300) if (file := meta.output or meta.errors) else "",
        started_at=meta.started,
        cpu_s=use.cpu_s,
        peak_bytes=use.peak_bytes,
        reason=outcome.words if outcome else "",
        cwd=clean(meta.cwd, CWD_CHARS),
        limit_s=meta.clock.limit.seconds if meta.clock else 0.0,
    )


def _note_about(home: JobAtHome) -> str:
    if _waits_for_room(home):
        return "waiting"
    if home.end is not None and home.end.of_files:
        return "files"
    if home.end is not None and home.end.killed:
        return "leftovers"
    if home.held_call:
        return STALLED
    if input_note(home):
        return "input"
    return "files" if home.note and home.note == home.files_note and not home.farewell else ""


def _waits_for_room(home: JobAtHome) -> bool:
    """Return whether the note of a suspended job says what it waits for.  At first it repeats the journal."""
    return home.end is not None and home.suspended == FOR_ROOM and home.note not in ("", home.end.text)


def _end_note(home: JobAtHome) -> str:
    """Return the note for job listings on why the job's output ended, with the command to salvage it, if any."""
    if _waits_for_room(home):
        return home.note
    parked = f"; its images are parked here: omview resolve {home.meta.name} salvage"
    return home.farewell + (parked if home.lost_and_parked else "")
