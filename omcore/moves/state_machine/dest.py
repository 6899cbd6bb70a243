"""Transitions of the node that shall run the job."""

from __future__ import annotations

from omcore.moves.state_machine.answers import answer
from omcore.moves.state_machine.inputs import (
    Carried,
    Carry,
    CopyDied,
    Facts,
    GrantNoted,
    JobExited,
    PodFailed,
    PodPrepared,
    RestoreDone,
    RestoreFailed,
    StreamBroken,
    StreamSealed,
    StreamStarted,
)  # fmt: skip
from omcore.moves.state_machine.machine import Timer
from omcore.moves.state_machine.messages import (
    Adopt,
    Ask,
    Discarded,
    Drop,
    Dropped,
    Go,
    Held,
    Killed,
    Message,
    NoCopy,
    Prepare,
    Prepared,
    Probe,
    Ready,
    Reclaim,
    Undone,
    Voided,
)  # fmt: skip
from omcore.moves.state_machine.outputs import (
    DeleteImages,
    KillPod,
    PreparePod,
    Progress,
    Resume,
    StartRestore,
    SyncGrant,
)
from omcore.moves.state_machine.participant_core import ParticipantCore
from omcore.moves.state_machine.records import FORMER, MOST_RSS_BYTES, CopyState, Epoch, Fate, Record, bounded
from omcore.types import NodeId, Step, replace


def voice(p: ParticipantCore, r: Record) -> list[tuple[NodeId, Message]]:
    """READY repeats its vote and asks the source; VOID repeats that it gave the vote back."""
    if r.move is None or r.peer is None:
        return []
    if r.state is CopyState.READY:
        ready = Ready(job=p.job, epoch=r.move, session=r.session)
        return [(r.authority, ready), (r.peer, Ask(job=p.job, epoch=r.move, session=r.session))]
    if r.state is CopyState.HELD:
        return [(r.peer, Held(job=p.job, epoch=r.move, session=r.session))]
    if r.state is CopyState.VOID:
        said = Voided(
            job=p.job, epoch=r.move, session=r.session, images=True, reason=r.reason, hint=r.hint, code=r.code
        )
        return [(r.authority, said), (r.peer, said)]
    return []


# ---- invitation


def prepare(p: ParticipantCore, sender: NodeId, message: Prepare) -> None:
    """Nothing here, or only a stopped copy of a lower epoch: accept an invitation above the high water."""
    r = p.record
    if r is not None:
        if not may_invite(r, sender, message):
            p.drop(sender, message, "not its authority")
            return
        if r.state is not CopyState.GONE and r.move is not None:
            if message.epoch <= r.move:
                _prepare_again(p, r, message)
                return
            _bury(p, r, Fate.DISCARDED)
            r = p.held
    if r is not None and message.epoch <= r.high:
        _refuse_again(p, r, sender, message)
        return
    if len(p.fresh) != 16 or message.source == p.me:
        p.drop(sender, message, "no random bytes, or no other node")
        return
    if not 0 <= message.rss_bytes <= MOST_RSS_BYTES or len(message.token) != 16:
        p.drop(sender, message, "a size or a token that cannot be")
        return
    invited = Record(
        job=p.job,
        state=CopyState.INVITED,
        epoch=message.epoch,
        authority=sender,
        generation=message.epoch.generation,
        token=message.token,
        pod=message.epoch,
        move=message.epoch,
        peer=message.source,
        session=p.fresh,
        high=r.high if r else Epoch(0, 0),
        tombstones=r.tombstones if r else (),
        before=tuple(node for node in message.before if node != sender)[-FORMER:],
    )
    p.write(invited)
    p.emit(
        Progress(p.job, message.epoch, Step.PREPARE),
        PreparePod(message.epoch, p.fresh, message, message.source),
    )


def may_invite(r: Record, sender: NodeId, message: Prepare) -> bool:
    """The authority we know, or one of a higher generation that knows the job's token."""
    if message.epoch.generation > r.generation:
        return message.token == r.token
    return sender == r.authority


def _prepare_again(p: ParticipantCore, r: Record, message: Prepare) -> None:
    if r.state is CopyState.INVITED and r.move == message.epoch and p.invitation:
        _accept(p, r)


def _refuse_again(p: ParticipantCore, r: Record, sender: NodeId, message: Prepare) -> None:
    stone = r.fate(message.epoch)
    if stone is not None and stone.fate is Fate.VOIDED:
        p.send(sender, Voided(job=p.job, epoch=message.epoch, session=stone.session, images=False))


def _accept(p: ParticipantCore, r: Record) -> None:
    if r.move is None or p.invitation is None:
        return
    address, key, criu = p.invitation
    said = Prepared(
        job=p.job,
        epoch=r.move,
        session=r.session,
        address=address,
        key=key,
        criu=criu,
        incarnation=p.incarnation,
    )
    p.send(r.authority, said)


def pod_prepared(p: ParticipantCore, event: PodPrepared) -> None:
    """INVITED: say where to ship to; the invitation expires if no stream comes."""
    r = p.held
    if event.session == r.session:
        p.invitation = (event.address, event.key, event.criu)
        if event.promised and r.move is not None:
            p.promises |= {r.move}
        p._await(Timer.INVITE, p.timing.invite_s)
        _accept(p, r)


def stream_started(p: ParticipantCore, event: StreamStarted) -> None:
    """INVITED: from now on only the stream's own end decides."""
    if event.session == p.held.session:
        p._stop(Timer.INVITE)


def invitation_failed(p: ParticipantCore, event: PodFailed | StreamBroken) -> None:
    """INVITED: no room, or no whole image: void, nothing kept."""
    if event.session == p.held.session:
        void_empty(p, event.reason, event.hint)


def void_empty(p: ParticipantCore, reason: str, hint: str = "", code: str = "") -> None:
    """INVITED, or not all of the job is here: write that this session will never run, delete, say so."""
    r = p.held
    if r.move is None:
        return
    gone = replace(r.bury(Fate.VOIDED, r.move), state=CopyState.GONE, move=None, peer=None, session=None, reason="")
    p.write(gone)
    p.emit(KillPod(p.job, r.pod), DeleteImages(p.job, r.pod))
    said = Voided(
        job=p.job, epoch=r.move, session=r.session, images=False, reason=bounded(reason), hint=bounded(hint), code=code
    )
    p.send(r.authority, said)
    p.send(r.peer, said)


def invite_expired(p: ParticipantCore) -> None:
    """INVITED and no stream in time."""
    void_empty(p, "no images came in time", "the source may have been unable to reach this node")


def reclaimed_early(p: ParticipantCore, sender: NodeId, message: Reclaim) -> None:
    """INVITED: give it back, if it is this session."""
    if _ours(p, message):
        void_empty(p, message.why or "taken back")
    else:
        _foreign(p, sender, message)


# ---- restore and vote


def sealed(p: ParticipantCore, event: StreamSealed) -> None:
    """INVITED: the images are whole and the source has voted."""
    r = p.held
    if event.session != r.session or r.move is None:
        return
    r = replace(r, part=event.part)
    if event.locks:
        p.write(replace(r, state=CopyState.HELD))  # `voice` says so to the source
    else:
        _begin_restore(p, r)


def _begin_restore(p: ParticipantCore, r: Record) -> None:
    p.write(replace(r, state=CopyState.RESTORING))
    p.emit(Progress(p.job, r.move or r.epoch, Step.RESTORE), StartRestore(p.job, r.pod, r.pod))


def source_killed(p: ParticipantCore, sender: NodeId, message: Killed | NoCopy) -> None:
    """HELD: the source's copy is dead, by its own word or because its node was rebooted: restore."""
    if _ours(p, message):
        _begin_restore(p, p.held)


def restored(p: ParticipantCore, event: RestoreDone) -> None:
    """RESTORING: stopped and whole; vote (by `voice`)."""
    r = p.held
    if event.pod == r.pod:
        p.write(replace(r, state=CopyState.READY))


def restore_failed(p: ParticipantCore, event: RestoreFailed) -> None:
    """RESTORING: give the vote up, keep the images until the source runs."""
    if event.pod == p.held.pod:
        void(p, event.reason, event.hint, event.code)


def void(p: ParticipantCore, reason: str, hint: str = "", code: str = "") -> None:
    """RESTORING or READY: will never run under this epoch; the images stay, for a source that may be dead.

    Those of a lazy move do not: nobody can make a job of them any more.
    """
    r = p.held
    if r.part:
        void_empty(p, reason, hint, code)
        return
    p.write(replace(r, state=CopyState.VOID, reason=bounded(reason), hint=bounded(hint), code=code))
    p.emit(KillPod(p.job, r.pod))


def reclaimed(p: ParticipantCore, sender: NodeId, message: Reclaim) -> None:
    """RESTORING or READY: the source or home wants it back; this excludes GO for ever."""
    if _ours(p, message):
        void(p, message.why or "taken back")
    else:
        _foreign(p, sender, message)


def ready_died(p: ParticipantCore, event: CopyDied | JobExited) -> None:
    """READY: the stopped copy was killed; restore it again from the images, where they are all of it."""
    r = p.held
    if event.pod == r.pod and r.part:
        void(p, "its stopped copy was killed")
    elif event.pod == r.pod and r.move is not None:
        p.write(replace(r, state=CopyState.RESTORING))
        p.emit(StartRestore(p.job, r.pod, r.pod))


def go(p: ParticipantCore, sender: NodeId, message: Go) -> None:
    """READY: the grant.  Record, resume; RESUMED is said when it runs.  Where it was promised, the disk hears first."""
    r = p.held
    if not _ours(p, message) or r.move is None:
        _foreign(p, sender, message)
    elif r.move not in p.promises or r.move in p.notes:
        _granted(p, r)
    elif p.granting != r.move:
        p.granting = r.move
        p.emit(SyncGrant(p.job, r.move))


def noted(p: ParticipantCore, event: GrantNoted) -> None:
    """Any state, most of all READY: the note is on the disk, or the vote is given back."""
    if event.epoch != p.granting:
        return
    p.granting = None
    if event.ok:
        p.notes |= {event.epoch}
    if p.state is CopyState.READY and p.held.move == event.epoch:
        if event.ok:
            _granted(p, p.held)
        else:
            void(p, "its disk does not take the note that the job runs there", "look at that disk")


def _granted(p: ParticipantCore, r: Record) -> None:
    if r.move is None:
        return
    p.write(replace(r.bury(Fate.WON, r.move), state=CopyState.RUNNING, epoch=r.move, resumed=False, rebuild=False))
    p.emit(Resume(p.job, r.pod))


def voided_again(p: ParticipantCore, sender: NodeId, message: Go | Reclaim) -> None:
    """VOID: say it again, to this session only."""
    r = p.held
    if _ours(p, message) and r.move is not None:
        said = Voided(
            job=p.job, epoch=r.move, session=r.session, images=True, reason=r.reason, hint=r.hint, code=r.code
        )
        p.send(sender, said)
    else:
        _foreign(p, sender, message)


def probed(p: ParticipantCore, sender: NodeId, message: Probe) -> None:
    """READY, RESTORING, VOID: the answer; for a salvage that home gave up, also the trace that it is over."""
    r = p.held
    if r.move is not None and message.session == r.session and message.epoch > r.move:
        p.write(replace(r, state=CopyState.VOID, move=message.epoch, reason="salvage was broken off"))
        p.emit(KillPod(p.job, r.pod))
    r = p.held
    if r.state is CopyState.VOID and r.move == message.epoch and r.session == message.session:
        p.send(
            sender,
            Voided(
                job=p.job,
                epoch=message.epoch,
                session=r.session,
                images=True,
                reason=r.reason,
                hint=r.hint,
                code=r.code,
            ),
        )
    else:
        _foreign(p, sender, message)


def _ours(p: ParticipantCore, message: Message) -> bool:
    r = p.held
    return message.epoch == r.move and message.session == r.session


def _foreign(p: ParticipantCore, sender: NodeId, message: Message) -> None:
    """Another session, or another move: answered from the record."""
    answer(p, sender, message)


# ---- the source went on, or a person decided


def undone(p: ParticipantCore, sender: NodeId, message: Undone) -> None:
    """INVITED..VOID: the source runs; delete."""
    r = p.held
    if r.move is None or message.epoch < r.move:
        answer(p, sender, message)
        return
    _bury(p, r, Fate.DISCARDED)
    p.confirm(sender, message, Discarded(job=p.job, epoch=r.move))
    if message.epoch != r.move:
        p.confirm(sender, message, Discarded(job=p.job, epoch=message.epoch))


def dropped(p: ParticipantCore, sender: NodeId, message: Drop) -> None:
    """INVITED..VOID: the job is given up or closed; delete."""
    r = p.held
    if r.move is not None and message.epoch >= r.move:
        _bury(p, r, Fate.DISCARDED)
        p.send(sender, Dropped(job=p.job, epoch=message.epoch))


def carried(p: ParticipantCore, event: Carried) -> None:
    """INVITED..VOID: home cannot say it, so a person does: give the vote back, or give this copy up."""
    if event.word is Carry.DROP:
        _bury(p, p.held, Fate.DISCARDED)
    elif event.word is Carry.VOID and p.state is CopyState.INVITED:
        void_empty(p, "a person took it back")
    elif event.word is Carry.VOID and p.state is not CopyState.VOID:
        void(p, "a person took it back")


def _bury(p: ParticipantCore, r: Record, fate: Fate) -> None:
    if r.move is None:
        return
    p.emit(KillPod(p.job, r.pod), DeleteImages(p.job, r.pod))
    gone = replace(r.bury(fate, r.move), state=CopyState.GONE, move=None, peer=None, session=None, reason="")
    p.write(gone)


def adopt(p: ParticipantCore, sender: NodeId, message: Adopt) -> None:
    """VOID or READY of a lower epoch, same session: a person salvages these images under a new epoch."""
    r = p.held
    if r.move is None or message.epoch <= r.move or message.session != r.session:
        return
    if r.state is CopyState.READY:
        p.write(replace(r, move=message.epoch, epoch=message.epoch))
        return
    p.write(replace(r, state=CopyState.RESTORING, move=message.epoch, epoch=message.epoch))
    p.emit(KillPod(p.job, r.pod), StartRestore(p.job, r.pod, r.pod))


# ---- a starting engine


def restart_invited(p: ParticipantCore, facts: Facts) -> None:
    """INVITED: the session died with the engine that was receiving."""
    void_empty(p, "the destination's engine restarted")


def restart_restoring(p: ParticipantCore, facts: Facts) -> None:
    """RESTORING, or READY with a dead copy: restore again; without images give up."""
    r = p.held
    if r.state is CopyState.READY and facts.pod == r.pod:
        return
    if r.part:
        void(p, "the destination's engine restarted")
        return
    if r.state is CopyState.READY:
        p.write(replace(r, state=CopyState.RESTORING))
    p.emit(KillPod(p.job, r.pod), StartRestore(p.job, r.pod, r.pod))


def restart_held(p: ParticipantCore, facts: Facts) -> None:
    """HELD: the images are whole; ask on."""


def restart_void(p: ParticipantCore, facts: Facts) -> None:
    """VOID: make sure that no stopped copy is left."""
    if facts.pod is not None:
        p.emit(KillPod(p.job, facts.pod))
