"""What a starting engine does with a job that ran on its node, or was leaving it."""

from __future__ import annotations

from omcore.handoff import source
from omcore.handoff.inputs import (
    CopyDied,
    Facts,
    JobExited,
)
from omcore.handoff.machine import Timer
from omcore.handoff.outputs import (
    DeleteImages,
    KillPod,
)
from omcore.handoff.participant_core import ParticipantCore
from omcore.handoff.records import CopyState, Record
from omcore.types import replace


def restart_running(p: ParticipantCore, facts: Facts) -> None:
    """RUNNING: after a restart, pick up the job's pod, exit status or death, and repeat a recorded resume."""
    r = p.held
    if facts.end is not None and facts.pod is None:
        source.ended(p, r, facts.end)
    elif not r.resumed and (r.rebuild or facts.pod == r.pod):
        if r.rebuild:
            p.emit(KillPod(p.job, source.rebuilt_as(r)))  # what a restore left half done
        source.let_go(p)
    elif facts.pod != r.pod:
        source.exited(p, CopyDied(r.pod))
    if p.held.resumed and facts.images is not None:
        p.emit(DeleteImages(p.job, facts.images))  # the move was over, the crash came before the sweeping


def restart_frozen(p: ParticipantCore, facts: Facts) -> None:
    """FROZEN: roll back after a restart, since the seal was not sent."""
    r = p.held
    if facts.pod == r.pod:
        source.undo(p, "the engine restarted")
    elif facts.images is not None and facts.images == r.move:
        p.copy_dead = True
        source.undo(p, "the engine restarted")
    elif facts.end is not None:
        source.exited_frozen(p, JobExited(r.pod, facts.end))
    else:
        source.exited_frozen(p, CopyDied(r.pod))


def restart_sealed(p: ParticipantCore, facts: Facts) -> None:
    """SEALED: after a restart, wait for a message, whether or not the seal was sent."""
    r = p.held
    p.copy_dead = facts.pod != r.pod
    if r.killed and not (p.copy_dead or r.part):
        p.emit(KillPod(p.job, r.pod))
    p._await(Timer.SILENT, p.timing.silent_s)


def restart_quiet(p: ParticipantCore, facts: Facts) -> None:
    """ENDED or GONE: after a restart, remove any remaining pod and images."""
    r = p.held
    if facts.pod is not None:
        p.emit(KillPod(p.job, facts.pod))
    if facts.images is not None:
        p.emit(DeleteImages(p.job, facts.images))
    if r.state is CopyState.GONE:
        p._arm(Timer.FORGET, p.timing.forget_s)


def part_record(record: Record) -> Record:
    """Update the record of a part that a deputy has replaced, so that a pending rollback restores from images."""
    return replace(record, rebuild=True) if record.state is CopyState.RUNNING and not record.resumed else record
