"""Transitions of a move's destination."""

from __future__ import annotations

from omcore.handoff.answers import answer
from omcore.handoff.inputs import (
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
from omcore.handoff.machine import Timer
from omcore.handoff.messages import (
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
from omcore.handoff.outputs import (
    DeleteImages,
    KillPod,
    PreparePod,
    Progress,
    Resume,
    StartRestore,
    SyncGrant,
)
from omcore.handoff.participant_core import ParticipantCore
from omcore.handoff.records import FORMER, MOST_RSS_BYTES, CopyState, Epoch, Fate, Record, bounded
from omcore.types import NodeId, Step, replace


def voice(p: ParticipantCore, r: Record) -> list[tuple[NodeId, Message]]:
    """Return the messages that a destination repeats: READY and ASK, HELD, or VOIDED."""
    if r.move is None or r.peer is None:
        return []
    if r.state is CopyState.READY:
        ready = Ready(job=p.job, epoch=r.move, session=r.session)
        return [(r.authority, ready), (r.peer, Ask(job=p.job, epoch=r.move, session=r.session))]
    if r.state is CopyState.HELD:
        return [(r.peer, Held(job=p.job, epoch=r.move, session=r.session))]
    if r.state is CopyState.VOID:
        said = _voided(p, r, r.move)
        return [(r.authority, said), (r.peer, said)]
    return []


def _voided(p: ParticipantCore, r: Record, move: Epoch) -> Voided:
    return Voided(job=p.job, epoch=move, session=r.session, images=True, reason=r.reason, hint=r.hint, code=r.code)


# ---- invitation


def prepare(p: ParticipantCore, sender: NodeId, message: Prepare) -> None:
    """Accept PREPARE for a move newer than any seen, if this node has at most an older stopped copy of the job."""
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
        p.drop(sender, message, "an invalid size or token")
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
    """Return whether the sender is the known home, or one of a later generation with the job's token."""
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
    """INVITED: tell home where to ship the images.  The invitation expires if no stream arrives."""
    r = p.held
    if event.session == r.session:
        p.invitation = (event.address, event.key, event.criu)
        if event.promised and r.move is not None:
            p.promises |= {r.move}
        p._await(Timer.INVITE, p.timing.invite_s)
        _accept(p, r)


def stream_started(p: ParticipantCore, event: StreamStarted) -> None:
    """INVITED: stop the invitation's timer, since the image stream has started."""
    if event.session == p.held.session:
        p._stop(Timer.INVITE)


def invitation_failed(p: ParticipantCore, event: PodFailed | StreamBroken) -> None:
    """INVITED: void the move and keep nothing, because the pod or the image stream failed."""
    if event.session == p.held.session:
        void_empty(p, event.reason, event.hint, event.code)


def void_empty(p: ParticipantCore, reason: str, hint: str = "", code: str = "") -> None:
    """Give up an incoming move and keep nothing: record that, delete the pod and images, and send VOIDED."""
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
    """INVITED: void the move because no image stream arrived in time."""
    void_empty(p, "no images came in time", "the source may have been unable to reach this node")


def reclaimed_early(p: ParticipantCore, sender: NodeId, message: Reclaim) -> None:
    """INVITED: give up the incoming move, because the source or the home has withdrawn it with RECLAIM."""
    if _ours(p, message):
        void_empty(p, message.why or "taken back")
    else:
        answer(p, sender, message)


# ---- restore and vote


def sealed(p: ParticipantCore, event: StreamSealed) -> None:
    """INVITED: all images and the source's consent have arrived, so restore, or enter HELD if they hold file locks."""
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
    """HELD: start the restore, since the source's copy was killed or its node was rebooted."""
    if _ours(p, message):
        _begin_restore(p, p.held)


def restored(p: ParticipantCore, event: RestoreDone) -> None:
    """RESTORING: enter READY now that the copy is restored and stopped.  `voice` reports that to the home."""
    r = p.held
    if event.pod == r.pod:
        p.write(replace(r, state=CopyState.READY))


def restore_failed(p: ParticipantCore, event: RestoreFailed) -> None:
    """RESTORING: void the move after a failed restore, keeping the images until the source resumes."""
    if event.pod == p.held.pod:
        void(p, event.reason, event.hint, event.code)


def void(p: ParticipantCore, reason: str, hint: str = "", code: str = "") -> None:
    """RESTORING or READY: never run the job under this epoch, but keep the images in case the source is dead.

    The images of a streamed move are deleted, because they cannot be restored alone.
    """
    r = p.held
    if r.part:
        void_empty(p, reason, hint, code)
        return
    p.write(replace(r, state=CopyState.VOID, reason=bounded(reason), hint=bounded(hint), code=code))
    p.emit(KillPod(p.job, r.pod))


def reclaimed(p: ParticipantCore, sender: NodeId, message: Reclaim) -> None:
    """RESTORING or READY: void the move on RECLAIM from the source or home.  This rules out GO permanently."""
    if _ours(p, message):
        void(p, message.why or "taken back")
    else:
        answer(p, sender, message)


def ready_died(p: ParticipantCore, event: CopyDied | JobExited) -> None:
    """READY: restore a killed copy again, if the images hold the whole job."""
    r = p.held
    if event.pod == r.pod and r.part:
        void(p, "its stopped copy was killed")
    elif event.pod == r.pod and r.move is not None:
        p.write(replace(r, state=CopyState.RESTORING))
        p.emit(StartRestore(p.job, r.pod, r.pod))


def go(p: ParticipantCore, sender: NodeId, message: Go) -> None:
    """READY: on GO, record the permission to run (synced with `grant_sync`) and resume.  RESUMED follows later."""
    r = p.held
    if not _ours(p, message) or r.move is None:
        answer(p, sender, message)
    elif r.move not in p.promises or r.move in p.notes:
        _granted(p, r)
    elif p.granting != r.move:
        p.granting = r.move
        p.emit(SyncGrant(p.job, r.move))


def noted(p: ParticipantCore, event: GrantNoted) -> None:
    """Handle the result of syncing GO to disk, in any state.  If READY, resume on success and give up on failure."""
    if event.epoch != p.granting:
        return
    p.granting = None
    if event.ok:
        p.notes |= {event.epoch}
    if p.state is CopyState.READY and p.held.move == event.epoch:
        if event.ok:
            _granted(p, p.held)
        else:
            void(p, "it could not record on its disk that the job runs there", "look at that disk")


def _granted(p: ParticipantCore, r: Record) -> None:
    if r.move is None:
        return
    p.write(replace(r.bury(Fate.WON, r.move), state=CopyState.RUNNING, epoch=r.move, resumed=False, rebuild=False))
    p.emit(Resume(p.job, r.pod))


def voided_again(p: ParticipantCore, sender: NodeId, message: Go | Reclaim) -> None:
    """VOID: answer GO or RECLAIM for this move by repeating that the copy here will never run."""
    r = p.held
    if _ours(p, message) and r.move is not None:
        p.send(sender, _voided(p, r, r.move))
    else:
        answer(p, sender, message)


def probed(p: ParticipantCore, sender: NodeId, message: Probe) -> None:
    """READY, RESTORING, VOID: answer a PROBE.  If home abandoned a salvage, also record that it is over."""
    r = p.held
    if r.move is not None and message.session == r.session and message.epoch > r.move:
        p.write(replace(r, state=CopyState.VOID, move=message.epoch, reason="the salvage was interrupted"))
        p.emit(KillPod(p.job, r.pod))
    r = p.held
    if r.state is CopyState.VOID and r.move == message.epoch and r.session == message.session:
        p.send(sender, _voided(p, r, message.epoch))
    else:
        answer(p, sender, message)


def _ours(p: ParticipantCore, message: Message) -> bool:
    r = p.held
    return message.epoch == r.move and message.session == r.session


# ---- the source resumed, or the user decided


def undone(p: ParticipantCore, sender: NodeId, message: Undone) -> None:
    """INVITED..VOID: delete the copy and images, because the source has resumed."""
    r = p.held
    if r.move is None or message.epoch < r.move:
        answer(p, sender, message)
        return
    _bury(p, r, Fate.DISCARDED)
    p.confirm(sender, message, Discarded(job=p.job, epoch=r.move))
    if message.epoch != r.move:
        p.confirm(sender, message, Discarded(job=p.job, epoch=message.epoch))


def dropped(p: ParticipantCore, sender: NodeId, message: Drop) -> None:
    """INVITED..VOID: delete the copy and images, because the job was abandoned or closed."""
    r = p.held
    if r.move is not None and message.epoch >= r.move:
        _bury(p, r, Fate.DISCARDED)
        p.send(sender, Dropped(job=p.job, epoch=message.epoch))


def carried(p: ParticipantCore, event: Carried) -> None:
    """INVITED..VOID: void the move or delete the copy at the user's request, while home is unavailable."""
    if event.word is Carry.DROP:
        _bury(p, p.held, Fate.DISCARDED)
    elif event.word is Carry.VOID and p.state is CopyState.INVITED:
        void_empty(p, "the user rolled it back")
    elif event.word is Carry.VOID and p.state is not CopyState.VOID:
        void(p, "the user rolled it back")


def _bury(p: ParticipantCore, r: Record, fate: Fate) -> None:
    if r.move is None:
        return
    p.emit(KillPod(p.job, r.pod), DeleteImages(p.job, r.pod))
    gone = replace(r.bury(fate, r.move), state=CopyState.GONE, move=None, peer=None, session=None, reason="")
    p.write(gone)


def adopt(p: ParticipantCore, sender: NodeId, message: Adopt) -> None:
    """VOID or READY: on `omview resolve JOB salvage`, give the images here a new epoch, and restore them if needed."""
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
    """INVITED: void the move after a restart, because the session died with the previous engine."""
    void_empty(p, "the destination's engine restarted")


def restart_restoring(p: ParticipantCore, facts: Facts) -> None:
    """RESTORING, or READY with a dead copy: restore again after an engine restart, if the images are whole."""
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
    """HELD: do nothing after a restart.  The images are complete, and HELD is repeated."""


def restart_void(p: ParticipantCore, facts: Facts) -> None:
    """VOID: after an engine restart, kill any frozen copy that is left of the abandoned move."""
    if facts.pod is not None:
        p.emit(KillPod(p.job, facts.pod))
