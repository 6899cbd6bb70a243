"""Answers messages for which a source, destination or runner has no transition, from its stored record of the job."""

from __future__ import annotations

from omcore.handoff.messages import (
    Abort,
    Adopt,
    Ask,
    Clean,
    Discarded,
    Drop,
    Freeze,
    Go,
    Held,
    Message,
    NoCopy,
    Prepare,
    Probe,
    Ready,
    Reclaim,
    Resumed,
    Retired,
    Status,
    Undone,
    Voided,
)  # fmt: skip
from omcore.handoff.participant_core import ParticipantCore
from omcore.handoff.records import AS_DEST, CopyState, Epoch, Fate, Record
from omcore.types import NodeId

DEST_ASKED = (Go, Reclaim, Probe, Adopt)
SOURCE_ASKED = (Freeze, Abort, Probe, Ask, Voided, Drop, Held)


def answer(p: ParticipantCore, sender: NodeId, message: Message) -> None:
    """Handle a message without a transition: answer a question from the record, and ignore anything else."""
    if isinstance(message, (Resumed, Undone)):
        _answer_winner(p, sender, message)
        return
    if not isinstance(message, DEST_ASKED + SOURCE_ASKED):
        return
    r = p.record
    if r is None:
        _answer_empty(p, sender, message)
        return
    if _runner_asked(p, r, sender, message):
        return
    stone = r.fate(message.epoch)
    if r.move == message.epoch and (p.state not in AS_DEST or r.session == message.session):
        _answer_open(p, r, sender, message)
    elif stone is not None:
        _answer_finished(p, sender, message, stone.fate, stone.session == message.session)
    elif not _has_copy(p, r, message):
        _answer_empty(p, sender, message)


def answer_later(p: ParticipantCore, sender: NodeId, message: Message) -> bool:
    """If the sender took the job over after our record was written, reply that no copy is here and return True."""
    r = p.record
    if r is None or message.epoch.generation <= r.generation or isinstance(message, Prepare):
        return False
    if isinstance(message, (Resumed, Undone)):
        p.send(sender, Clean(job=p.job, epoch=message.epoch))
    else:
        _answer_empty(p, sender, message)
    return True


def _runner_asked(p: ParticipantCore, r: Record, sender: NodeId, message: Message) -> bool:
    """Answer a home that asks, outside any move, whether the job runs here.  An ended job repeats ENDED anyway."""
    runner = p.state in (CopyState.RUNNING, CopyState.ENDED)
    if not (runner and isinstance(message, Probe) and message.session is None and message.epoch == r.epoch):
        return False
    if p.state is CopyState.RUNNING:
        p.send(sender, status(p, message.epoch, message.session, message.nonce))
    return True


def _has_copy(p: ParticipantCore, r: Record, message: Message) -> bool:
    """Return whether this node has a copy of the job that makes NOCOPY a false answer to this message."""
    if p.state in (CopyState.ENDED, CopyState.RUNNING) and isinstance(message, (Probe, Freeze, Abort)):
        return True
    same = p.state in AS_DEST and r.session == message.session
    return same and isinstance(message, (Adopt, Probe))


def _answer_empty(p: ParticipantCore, sender: NodeId, message: Message) -> None:
    """Reply NOCOPY, where the message calls for it, about a move of which this node has no copy and never will."""
    if isinstance(message, DEST_ASKED) or (p.state is CopyState.GONE and isinstance(message, (Freeze, Abort, Held))):
        no_copy(p, sender, message)


def _answer_open(p: ParticipantCore, r: Record, sender: NodeId, message: Message) -> None:
    """Answer a question about the open move, except while its outcome is being carried out."""
    if not isinstance(message, Probe) or p.state in (CopyState.RUNNING, CopyState.ENDED):
        return
    if p.state is CopyState.READY:
        p.send(sender, Ready(job=p.job, epoch=message.epoch, session=r.session))
    elif p.state in (CopyState.FROZEN, CopyState.SEALED):
        p.send(sender, status(p, message.epoch, message.session, message.nonce))


def _answer_finished(p: ParticipantCore, sender: NodeId, message: Message, fate: Fate, same_session: bool) -> None:
    """Answer a question about a finished move from its stored outcome.  RESUMED and UNDONE wait until the job runs."""
    job, epoch, session = p.job, message.epoch, message.session
    dest_asked = isinstance(message, DEST_ASKED)
    source_asked = isinstance(message, SOURCE_ASKED)
    if fate is Fate.UNDONE and source_asked:
        p.send(sender, Undone(job=job, epoch=epoch, session=session))
    elif fate is Fate.RETIRED and isinstance(message, (Freeze, Abort, Probe, Drop)):
        p.send(sender, Retired(job=job, epoch=epoch))
    elif fate is Fate.WON and dest_asked and same_session:
        p.send(sender, Resumed(job=job, epoch=epoch, session=session))
    elif fate is Fate.VOIDED and dest_asked and same_session:
        p.send(sender, Voided(job=job, epoch=epoch, session=session, images=False))
    elif fate is Fate.DISCARDED and isinstance(message, (Freeze, Abort)):
        no_copy(p, sender, message)  # a sealed source that a person dropped
    elif fate is Fate.DISCARDED and dest_asked:
        p.send(sender, Discarded(job=job, epoch=epoch))
    elif fate in (Fate.VOIDED, Fate.WON, Fate.DIED) and dest_asked:
        no_copy(p, sender, message)


def _answer_winner(p: ParticipantCore, sender: NodeId, message: Resumed | Undone) -> None:
    """Acknowledge RESUMED or UNDONE if nothing of that move is left here.  The node that resumed ignores them."""
    r = p.record
    if r and r.move is not None and r.move <= message.epoch and p.state is not CopyState.GONE:
        return
    stone = r.fate(message.epoch) if r else None
    clean = Clean(job=p.job, epoch=message.epoch)
    said: Message | None = None
    if stone is None:
        said = clean
    elif isinstance(message, Resumed):
        if stone.fate in (Fate.DISCARDED, Fate.RETIRED):
            said = clean if stone.fate is Fate.DISCARDED else Retired(job=p.job, epoch=message.epoch)
    elif stone.fate in (Fate.VOIDED, Fate.DISCARDED, Fate.DIED):
        said = Discarded(job=p.job, epoch=message.epoch)
    if said is not None and r is not None:
        p.confirm(sender, message, said)
    elif said is not None:
        p.send(sender, said)


def status(p: ParticipantCore, epoch: Epoch, session: bytes | None, nonce: int = 0) -> Status:
    """Return the STATUS message that answers a probe, and that a sealed source sends unprompted."""
    return Status(job=p.job, epoch=epoch, session=session, state=p.state.value, nonce=nonce, dead=p.hopeless)


def no_copy(p: ParticipantCore, sender: NodeId, message: Message) -> None:
    """Send NOCOPY for this epoch and session.  It stays true, because neither is ever reused."""
    said = NoCopy(
        job=p.job,
        epoch=message.epoch,
        session=message.session,
        answers=type(message).__name__.lower(),
        nonce=message.nonce if isinstance(message, Probe) else 0,
        incarnation=p.incarnation,
        ran="yes" if message.epoch in p.notes else "no" if message.epoch in p.promises else "unknown",
    )
    p.send(sender, said)
