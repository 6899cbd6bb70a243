"""Transitions of the node that runs the job, and of the source of a move."""

from __future__ import annotations

from omcore.handoff import dest
from omcore.handoff.answers import answer, status
from omcore.handoff.inputs import (
    Carried,
    Carry,
    CopyDied,
    DumpDone,
    DumpFailed,
    JobExited,
    KillRequested,
    LocksReleased,
    NotParked,
    RestoreDone,
    RestoreFailed,
    ResumeDone,
    RoundsDone,
    SealedStepFailed,
    ShipDone,
    ShipFailed,
)  # fmt: skip
from omcore.handoff.machine import Timer
from omcore.handoff.messages import (
    ABORTED,
    Abort,
    Drop,
    Dropped,
    Ended,
    EndedAck,
    Freeze,
    Held,
    Killed,
    Message,
    NoCopy,
    Prepare,
    Reclaim,
    Resumed,
    Retired,
    StatusAck,
    Undone,
    Voided,
)  # fmt: skip
from omcore.handoff.outputs import (
    DeleteImages,
    KillPod,
    NoteGrant,
    Progress,
    ReleaseLocks,
    Resume,
    SendSeal,
    StartDump,
    StartRestore,
    StartShip,
    UndoFreeze,
)  # fmt: skip
from omcore.handoff.participant_core import ParticipantCore
from omcore.handoff.records import CopyState, End, Epoch, Fate, How, Record, bounded
from omcore.types import NodeId, Step, replace

LATE = "the freeze took longer than allowed"
REBUILD_TRIES = 3
"""A copy is parked after this many failed restores of its own images; fewer may be due to low memory."""


def voice(p: ParticipantCore, r: Record) -> list[tuple[NodeId, Message]]:
    """Return the messages that a source repeats: STATUS and perhaps RECLAIM while sealed, or ENDED."""
    said: list[tuple[NodeId, Message]] = []
    if r.state is CopyState.SEALED and r.move and r.peer:
        said.append((r.authority, status(p, r.move, r.session)))
        if p.reclaiming or p.aborted:
            why = p.why_back or "its home is not responding"
            said.append((r.peer, Reclaim(job=p.job, epoch=r.move, session=r.session, why=why)))
    elif r.state is CopyState.ENDED and r.end:
        said.append((r.authority, Ended(job=p.job, epoch=r.epoch, end=r.end)))
    return said


# ---- freeze, seal


def freeze(p: ParticipantCore, sender: NodeId, message: Freeze) -> None:
    """RUNNING: stop and dump the job for a new move.  For a move that was rolled back, repeat its outcome."""
    r = p.held
    if not r.resumed or message.epoch <= r.epoch or r.fate(message.epoch):
        answer(p, sender, message)
        return
    if message.session is None or message.dest == p.me:
        p.drop(sender, message, "no session or no other node")
        return
    p.write(
        replace(
            r,
            state=CopyState.FROZEN,
            move=message.epoch,
            peer=message.dest,
            session=message.session,
            part=False,
            reason="",
            hint="",
        )
    )
    p.endpoint = (message.address, message.key)
    p.copy_dead = p.dumped = False
    p._arm(Timer.MAX_FREEZE, max(0.0, message.max_freeze_s))
    p.max_freeze_s = message.max_freeze_s
    p.emit(StartDump(p.job, r.pod, message.epoch, message.spec))


def rounds_done(p: ParticipantCore, event: RoundsDone) -> None:
    """FROZEN: restart the freeze timer, so that time left over from copying ahead does not extend it."""
    if event.epoch == p.held.move:
        p._arm(Timer.MAX_FREEZE, max(0.0, event.freeze_s))


def dumped(p: ParticipantCore, event: DumpDone) -> None:
    """FROZEN: start sending the images to the destination, now that the dump is complete."""
    r = p.held
    if event.epoch == r.move and r.session and r.peer and p.endpoint:
        p.dumped = not event.part
        if event.part:
            p.write(replace(r, part=True))
        p.emit(
            Progress(p.job, r.move, Step.SHIP),
            StartShip(p.job, r.move, r.session, r.peer, p.endpoint[0], p.endpoint[1]),
        )


def failed(p: ParticipantCore, event: DumpFailed | ShipFailed) -> None:
    """FROZEN: resume after a failed dump or transfer.  Nothing is decided yet, so no permission is needed."""
    if event.epoch == p.held.move:
        undo(p, event.reason, event.hint, event.code)


def shipped(p: ParticipantCore, event: ShipDone) -> None:
    """FROZEN: record SEALED, then send the seal.  From now on only a message can resume the copy."""
    r = p.held
    if event.epoch != r.move or r.session is None:
        return
    left = [due for timer, due in p.timers if timer is Timer.MAX_FREEZE]
    p.write(replace(r, state=CopyState.SEALED))
    p.emit(SendSeal(p.job, event.epoch, r.session))
    p._await(Timer.SILENT, p.timing.silent_s)
    if left:
        p._arm(Timer.MAX_FREEZE, max(0.0, left[0] - p._now))


# ---- undo


def undo(p: ParticipantCore, reason: str, hint: str = "", code: str = "") -> None:
    """FROZEN, or SEALED when permitted: roll back and resume under the next epoch.  UNDONE is sent once it runs."""
    r = p.held
    if r.move is None:
        return
    rebuild = p.copy_dead or (r.killed and not r.part)
    if rebuild and r.part:
        _ended_frozen(p, r, End(How.KILLED, -9, text="it was killed in a move, and its memory with it", cause="pod"))
        return
    p.dumped = p.dumped or (r.state is CopyState.SEALED and not r.part)
    p.write(
        replace(
            r.bury(Fate.UNDONE, r.move),
            state=CopyState.RUNNING,
            epoch=r.move.undone,
            resumed=False,
            rebuild=rebuild,
            killed=False,
            reason=bounded(reason),
            hint=bounded(hint),
            code=code[:32],
        )
    )
    p.copy_dead = False
    p.tries, p.parked = 0, ""
    let_go(p)


def let_go(p: ParticipantCore) -> None:
    """Resume the job, or restore it from local images if its record says so.  Repeated after an engine restart."""
    r = p.held
    if r.move is None:
        return
    if r.rebuild:
        pod = rebuilt_as(r)
        p.emit(StartRestore(p.job, pod, pod if r.epoch == r.move else r.move))
    elif r.epoch == r.move:
        p.emit(Resume(p.job, r.pod))
    else:
        p.emit(UndoFreeze(p.job, r.pod, r.move))


def rebuilt_as(r: Record) -> Epoch:
    """Return the pod into which this node's own images are restored; a destination reuses the dead pod's epoch."""
    return r.pod if r.epoch == r.move else r.epoch


def undo_frozen(p: ParticipantCore, sender: NodeId, message: Abort | Voided) -> None:
    """FROZEN or SEALED: roll back on home's ABORT, or on the destination's VOIDED for this session."""
    r = p.held
    if message.epoch != r.move:
        answer(p, sender, message)
    elif isinstance(message, Abort) and r.killed:
        p.aborted = True  # the dest may hold a pod by now: it must be dead before this one is restored
    elif isinstance(message, Abort):
        undo(p, ABORTED)
    elif message.session == r.session and sender == r.peer:
        undo(p, message.reason or "the destination rolled the move back", message.hint, message.code)
    else:
        p.drop(sender, message, "another session")


def held_there(p: ParticipantCore, sender: NodeId, message: Held) -> None:
    """SEALED: free the locks on HELD.  The stopped copy is killed only if both nodes have complete images."""
    r = p.held
    if message.epoch != r.move or message.session != r.session:
        answer(p, sender, message)
    elif r.part:
        p.write(replace(r, killed=True))
        p.emit(ReleaseLocks(p.job, r.pod, message.epoch))
    elif not r.killed:
        p.write(replace(r, killed=True))
        p.emit(KillPod(p.job, r.pod))
    if p.held.killed and p.copy_dead:
        p.send(sender, Killed(job=p.job, epoch=message.epoch, session=message.session))


def locks_released(p: ParticipantCore, event: LocksReleased) -> None:
    """SEALED: tell the destination that it can restore, or ask it to give up."""
    r = p.held
    if event.epoch == r.move and event.problem:
        p.reclaiming, p.why_back = True, bounded(event.problem)
    elif event.epoch == r.move and r.killed:
        p.send(r.peer, Killed(job=p.job, epoch=event.epoch, session=r.session))


def sealed_step_failed(p: ParticipantCore, event: SealedStepFailed) -> None:
    """SEALED: ask the destination to give up.  The seal may have reached it, so we cannot resume alone."""
    if event.epoch == p.held.move:
        p.reclaiming, p.why_back = True, bounded(event.reason)


def not_parked(p: ParticipantCore, event: NotParked) -> None:
    """SEALED: ask the destination to give up, because the images could not be parked and our copy must survive."""
    if event.epoch == p.held.move and not p.held.killed:
        p.reclaiming, p.why_back = True, bounded(event.reason)


def dest_gone(p: ParticipantCore, sender: NodeId, message: NoCopy) -> None:
    """SEALED: restore the killed job from local images, once home has aborted and the destination has no copy."""
    r = p.held
    if p.aborted and r.killed and message.epoch == r.move and message.session == r.session:
        undo(p, ABORTED)


def undo_late(p: ParticipantCore) -> None:
    """FROZEN: roll back because the freeze has lasted too long."""
    undo(p, LATE)


def rebuilt(p: ParticipantCore, event: RestoreDone) -> None:
    """RUNNING, not yet resumed: resume the pod that was restored from this node's own images."""
    r = p.held
    if r.rebuild and event.pod == rebuilt_as(r):
        p.parked = ""
        p.write(replace(r, rebuild=False, pod=event.pod))
        p.emit(Resume(p.job, event.pod))


def rebuild_failed(p: ParticipantCore, event: RestoreFailed) -> None:
    """RUNNING, not yet resumed: retry a failed restore after a pause, and indefinitely once the job is parked.

    At a source the images are all that is left, so only the user can discard them.  A destination gives up, because the
    source still has a copy that the user can resume.
    """
    r = p.held
    if not r.rebuild or event.pod != rebuilt_as(r):
        return
    p.tries += 1
    if p.tries < REBUILD_TRIES:
        p._arm(Timer.REBUILD, p.timing.resend_most_s)
    elif r.epoch == r.move:
        _died_going(p, r)
    else:
        p.parked = bounded(event.reason)
        p._arm(Timer.REBUILD, p.timing.park_s)


def rebuild_again(p: ParticipantCore) -> None:
    """RUNNING, not yet resumed: retry the restore, since the obstacle may be gone."""
    if p.held.rebuild and not p.held.resumed:
        let_go(p)


def resumed(p: ParticipantCore, event: ResumeDone) -> None:
    """RUNNING: the job has resumed; tell the home and the move's other node, then delete the images."""
    r = p.held
    if r.resumed or r.move is None or event.pod != r.pod or r.rebuild:
        return
    m, peer, session, won = r.move, r.peer, r.session, r.epoch == r.move
    p.write(replace(r, resumed=True, move=None, peer=None, session=None))
    said: Message
    if won:
        p.emit(NoteGrant(p.job, m))
        said = Resumed(job=p.job, epoch=m, session=session, relay=event.relay)
    else:
        said = Undone(job=p.job, epoch=m, session=session, reason=r.reason, hint=r.hint, code=r.code, relay=event.relay)
    p.send(r.authority, said)
    p.send(peer, said)
    p.emit(DeleteImages(p.job, r.pod if won else m))


def abort_running(p: ParticipantCore, sender: NodeId, message: Abort) -> None:
    """RUNNING: record an aborted move as rolled back, so that its FREEZE cannot stop the job if it arrives late."""
    r = p.held
    if message.epoch > r.epoch and r.resumed:
        marked = replace(r, peer=message.dest, session=message.session).bury(Fate.UNDONE, message.epoch)
        p.write(replace(marked, epoch=message.epoch.undone, peer=None, session=None))
        said = Undone(job=p.job, epoch=message.epoch, session=message.session, reason=ABORTED)
        p.send(r.authority, said)
        p.send(message.dest, said)
    else:
        answer(p, sender, message)


# ---- sealed


def retire(p: ParticipantCore, sender: NodeId, message: Resumed) -> None:
    """SEALED: the destination runs the job, so delete the copy and images, record that and send RETIRED."""
    r = p.held
    if r.move is None or message.epoch < r.move:
        return
    bury_source(p, r)
    p.confirm(sender, message, Retired(job=p.job, epoch=r.move))


def bury_source(p: ParticipantCore, r: Record) -> None:
    """Delete the source's frozen copy and images after a successful move, and record that outcome."""
    if r.move is None:
        return
    p.emit(KillPod(p.job, r.pod), DeleteImages(p.job, r.move))
    gone = replace(r.bury(Fate.RETIRED, r.move), state=CopyState.GONE, move=None, peer=None, session=None, reason="")
    p.write(gone)


def invited_again(p: ParticipantCore, sender: NodeId, message: Prepare) -> None:
    """SEALED: accept an invitation to a later move, which proves that the open one succeeded."""
    r = p.held
    if r.move is not None and message.epoch > r.move and dest.may_invite(r, sender, message):
        bury_source(p, r)
        dest.prepare(p, sender, message)


def wait_on(p: ParticipantCore, sender: NodeId, message: StatusAck) -> None:
    """SEALED: keep waiting while home answers.  If home cannot reach the destination, send RECLAIM."""
    if message.epoch == p.held.move:
        p._await(Timer.SILENT, p.timing.silent_s)
        p.reclaiming = p.reclaiming or message.reclaim


def reclaim(p: ParticipantCore) -> None:
    """SEALED: start sending RECLAIM to the destination, because home is silent."""
    p.reclaiming = True


def reclaim_late(p: ParticipantCore) -> None:
    """SEALED: start sending RECLAIM, because the freeze has lasted too long, even if home is responding."""
    p.reclaiming, p.why_back = True, p.why_back or LATE


def copy_died(p: ParticipantCore, event: CopyDied | JobExited) -> None:
    """SEALED: record that the stopped pod died.  The images still hold the job, so nothing is decided."""
    r = p.held
    if event.pod == r.pod:
        p.copy_dead = True
        if r.killed and r.move is not None:
            p.send(r.peer, Killed(job=p.job, epoch=r.move, session=r.session))


def drop_sealed(p: ParticipantCore, sender: NodeId, message: Drop) -> None:
    """SEALED: delete the copy, because the user abandoned the job or it has ended."""
    r = p.held
    if message.epoch != r.move:
        return
    _discard(p, r)
    p.send(sender, Dropped(job=p.job, epoch=message.epoch))


def drop_running(p: ParticipantCore, sender: NodeId, message: Drop) -> None:
    """RUNNING: kill a job that the user abandoned while this node was not responding."""
    r = p.held
    if message.epoch != r.epoch or message.session is not None or not r.resumed:
        answer(p, sender, message)
        return
    ended(p, r, End(How.DROPPED, text="a person gave it up"))
    p.emit(KillPod(p.job, r.pod))


def _discard(p: ParticipantCore, r: Record) -> None:
    if r.move is not None:
        p.emit(KillPod(p.job, r.pod), DeleteImages(p.job, r.move))
        gone = replace(r.bury(Fate.DISCARDED, r.move), state=CopyState.GONE, move=None, peer=None, session=None)
        p.write(gone)


def carried(p: ParticipantCore, event: Carried) -> None:
    """SEALED: roll back or delete the copy at the user's request, while home is unavailable."""
    r = p.held
    if event.word is Carry.VOIDED and event.session in (None, r.session):
        undo(p, "the user confirmed that the destination rolled the move back")
    elif event.word is Carry.DROP:
        _discard(p, r)


def drop_parked(p: ParticipantCore, event: Carried) -> None:
    """RUNNING, not yet resumed: discard images that cannot be restored, at the user's request."""
    if event.word is Carry.DROP and p.held.rebuild:
        _end_unrestored(p, End(How.DROPPED, text="a person gave it up"))


def kill_unrestored(p: ParticipantCore, event: KillRequested) -> None:
    """RUNNING, not yet resumed: end a job that was sent SIGKILL, and whose images are still not restored."""
    if event.epoch == p.held.move:
        _end_unrestored(p, End(How.KILLED, -9, text="it was killed while it waited to be restored"))


def _end_unrestored(p: ParticipantCore, end: End) -> None:
    """End a job whose rollback waits for a restore or for its locks.  Any other job is left alone."""
    r = p.held
    if (r.rebuild or r.part) and not r.resumed and r.epoch != r.move:
        p.emit(KillPod(p.job, rebuilt_as(r) if r.rebuild else r.pod))
        ended(p, r, end)


def dropped_already(p: ParticipantCore, sender: NodeId, message: Drop) -> None:
    """GONE: confirm DROP, since nothing is left to delete."""
    p.send(sender, Dropped(job=p.job, epoch=message.epoch))


# ---- the end


def exited(p: ParticipantCore, event: JobExited | CopyDied) -> None:
    """RUNNING: end the job, unless it died without a status during a granted resume and so may not have run.

    A copy that died before it was resumed is restored instead: its images are complete, and nothing ran since.
    """
    r = p.held
    if event.pod != r.pod or r.rebuild:  # the stopped copy is known to be dead
        return
    whole = not r.part if r.epoch == r.move else p.dumped
    if whole and not r.resumed and r.move is not None and isinstance(event, CopyDied) and event.untouched:
        p.write(replace(r, rebuild=True))
        let_go(p)
    elif isinstance(event, JobExited):
        ended(p, r, event.end)
    elif not r.resumed and r.epoch == r.move:
        _died_going(p, r)
    else:
        ended(p, r, End(How.KILLED, -9, text=bounded(event.reason), cause=event.cause))


def _died_going(p: ParticipantCore, r: Record) -> None:
    """Record that a destination's copy died while resuming, so that it is unknown whether it ran."""
    p.emit(DeleteImages(p.job, r.pod))
    gone = replace(r.bury(Fate.DIED, r.epoch), state=CopyState.GONE, move=None, peer=None, session=None, rebuild=False)
    p.write(gone)


def exited_frozen(p: ParticipantCore, event: JobExited | CopyDied) -> None:
    """FROZEN: roll back the move.  A job that exited before the dump ends; one killed after it is restored."""
    r = p.held
    if event.pod != r.pod:
        return
    if isinstance(event, JobExited):
        _ended_frozen(p, r, event.end)
    elif p.dumped:
        p.copy_dead = True
        undo(p, "its stopped copy was killed")
    else:
        _ended_frozen(p, r, End(How.KILLED, -9, text=bounded(event.reason), cause=event.cause))


def _ended_frozen(p: ParticipantCore, r: Record, end: End) -> None:
    """Roll back the open move and record the job's end."""
    if r.move is not None:
        ended(p, replace(r.bury(Fate.UNDONE, r.move), epoch=r.move.undone), end)


def ended(p: ParticipantCore, r: Record, end: End) -> None:
    """Record the job's end and tell its home."""
    if r.move is not None:
        p.emit(DeleteImages(p.job, r.move))
    p.write(replace(r, state=CopyState.ENDED, end=end, move=None, peer=None, session=None, resumed=True, rebuild=False))


def acknowledged(p: ParticipantCore, sender: NodeId, message: EndedAck) -> None:
    """ENDED: remove the pod once home has acknowledged the end and all output."""
    r = p.held
    if message.epoch == r.epoch:
        p.emit(KillPod(p.job, r.pod))
        p.write(replace(r.bury(Fate.ENDED, r.epoch), state=CopyState.GONE, end=None))
