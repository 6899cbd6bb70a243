"""Home's transitions when a node loses its copy: the job is provably lost, or in doubt until the user decides."""

from __future__ import annotations

from omcore.handoff import home_end
from omcore.handoff.home_core import HomeCore
from omcore.handoff.home_state import HomeState, Sync
from omcore.handoff.inputs import Attested, Decision, Revoked
from omcore.handoff.machine import Timer
from omcore.handoff.messages import (
    Abort,
    Discarded,
    Drop,
    Dropped,
    Message,
    NoCopy,
    Probe,
    Ready,
    Retired,
    Status,
    StatusAck,
    Voided,
)
from omcore.handoff.outputs import Doubt
from omcore.handoff.records import End, Epoch, How, Move, Phase
from omcore.types import NodeId, replace
from omcore.types.leases import SILENCE

STATES = (HomeState.DOUBT1, HomeState.DOUBT2)


def words(h: HomeCore) -> list[tuple[NodeId, Message]]:
    """Return the PROBE or DROP that home repeats to the node with the last copy of a job in doubt.

    That node's answer overrides any decision by the user.
    """
    move = h.move
    holder = move.source if h.state is HomeState.DOUBT1 else move.dest
    if h.dropping:
        return [(holder, Drop(job=h.job, epoch=move.epoch, session=move.session))]
    return [(holder, Probe(job=h.job, epoch=move.epoch, session=move.session))]


# ---- proofs of absence


def no_copy(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """FREEZING, UNDOING: handle NOCOPY.  If the source rebooted, only the destination can still hold the job."""
    move = h.move
    if sender == move.source:
        h.source_gone = True
        h._stop(Timer.READY)
    elif message.session == move.session and h.source_gone:
        source_lost(h, images=False)


def no_copy_committed(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """COMMITTED: if the destination rebooted, ask the source what it holds.  If both did, the job is lost."""
    move = h.move
    if sender == move.source:
        h.source_gone = True
    elif message.session == move.session and message.ran == "no":
        given_back(h, "the destination was rebooted before the job ran there", "", images=False)
        return
    elif message.session == move.session:
        h.dest_gone = True
        h.ran = message.ran
    if h.source_gone and h.dest_gone:
        lost(h, "both nodes were rebooted during the move")


def no_copy_doubt(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """In doubt: close the job if its last holder has lost its copy too."""
    move = h.move
    holder = move.source if h.state is HomeState.DOUBT1 else move.dest
    if sender == holder and (sender == move.source or message.session == move.session):
        gone(h)


def gone(h: HomeCore) -> None:
    """Close a job that no node holds any more, as dropped or lost."""
    if h.dropping:
        home_end.close(h, End(How.DROPPED, text=home_end.GIVEN_UP))
    else:
        lost(h, "both nodes of the move were rebooted")


def lost(h: HomeCore, text: str) -> None:
    """Close the job as lost, recording whether that relies on the user's confirmation."""
    home_end.close(h, End(How.LOST, text=text, attested=h.attested))


def source_lost(h: HomeCore, *, images: bool) -> None:
    """Handle the loss of a move's source: the job is in doubt if the destination has images, and lost otherwise."""
    if images:
        doubt2(h)
    else:
        gone(h)


def retired_undoing(h: HomeCore, sender: NodeId, message: Retired) -> None:
    """UNDOING at the user's request: accept that the source already deleted its copy after RESUMED."""
    h.source_gone = True


def dest_holds(h: HomeCore, sender: NodeId, message: Ready | Voided) -> None:
    """UNDOING: if the source is gone, decide from the destination's READY or VOIDED whether the job is lost."""
    if h.source_gone:
        source_lost(h, images=isinstance(message, Ready) or message.images)


def dest_discarded(h: HomeCore, sender: NodeId, message: Discarded) -> None:
    """FREEZING, UNDOING, DOUBT 2: close the job if the source resumed it, sent UNDONE and is now gone."""
    if h.source_gone:
        gone(h)


def dest_void(h: HomeCore, sender: NodeId, message: Voided) -> None:
    """DOUBT 2: close the job if the destination has no images after all."""
    if not message.images:
        gone(h)


# ---- doubts


def source_holds(h: HomeCore, sender: NodeId, message: Status) -> None:
    """COMMITTED: answer a sealed source's STATUS, or enter DOUBT 1 if the destination's copy is gone."""
    if not h.dest_gone or message.state != "sealed":
        status(h, sender, message)
        return
    h.become(HomeState.DOUBT1)
    if not message.dead:
        h.emit(
            Doubt(
                job=h.job,
                kind=1,
                epoch=h.move.epoch,
                holder=h.move.source,
                gone=h.move.dest,
                choices=("rerun", "drop"),
                ran=h.ran,
            )
        )
    holder_dead(h, sender, message)


def holder_dead(h: HomeCore, sender: NodeId, message: Status) -> None:
    """DOUBT 1: if the source's copy is dead there is nothing to decide, so roll back, which ends the job."""
    if message.dead:
        decided(h, Decision("rerun"))


def doubt2(h: HomeCore) -> None:
    """Enter DOUBT 2: the destination has the only images, and the source may have resumed before its reboot."""
    h.become(HomeState.DOUBT2)
    h.salvaging = False
    h.emit(Doubt(h.job, 2, h.move.epoch, h.move.dest, h.move.source, ("salvage", "drop")))


def over(h: HomeCore, move: Move) -> None:
    """Report that the doubt is resolved, by the user or by a node's answer."""
    h.emit(Doubt(h.job, 0, move.epoch, h.book.owner, h.book.owner))


def decided(h: HomeCore, event: Decision) -> None:
    """Apply a choice of `omview resolve`; it takes effect when the node with the job's copy confirms it."""
    if h.syncing is not None:
        return
    if h.state is HomeState.CLOSED and event.choice == "drop":
        home_end.lost_for_good(h)
    elif h.state is HomeState.IDLE and event.choice == "drop":
        home_end.give_up(h)
    elif h.state in STATES and event.choice == "drop":
        h.dropping = True
    elif h.state is HomeState.DOUBT1 and event.choice == "rerun" and not h.dropping:
        move, floor = h.move, h.move.epoch.undone
        phase = replace(move, phase=Phase.UNDONE)
        h.sync(Sync.RERUN, replace(h.book, owner=move.source, epoch=floor, out_floor=floor, move=phase))
    elif h.state is HomeState.DOUBT2 and event.choice == "salvage" and not h.dropping:
        last = h.book.last + 2
        m = Epoch(h.book.generation, last)
        again = replace(h.move, epoch=m, phase=Phase.FREEZE)
        h.sync(Sync.SALVAGE, replace(h.book, last=last, move=again, out_floor=m))


def rerun(h: HomeCore, ok: bool) -> None:
    """Tell the source to resume, once the decision to rerun is durable."""
    if ok:
        h.fail("the destination lost the job after it was handed over")
        h.become(HomeState.UNDOING)
        over(h, h.move)


def salvage(h: HomeCore, ok: bool) -> None:
    """Tell the destination to restore, once the new epoch is durable.  The rest is a move without a source."""
    if ok:
        h.become(HomeState.FREEZING)
        h.source_gone = h.salvaging = True
        h.dest_gone = False
        over(h, h.move)


def dropped(h: HomeCore, sender: NodeId, message: Dropped) -> None:
    """In doubt: close the job once the holder has deleted its copy at the user's request."""
    holder = h.move.source if h.state is HomeState.DOUBT1 else h.move.dest
    if h.dropping and sender == holder:
        gone(h)


def attested(h: HomeCore, event: Attested) -> None:
    """Treat the user's confirmation that a node is off or was rebooted as its NOCOPY.  If the user is wrong, the job
    may run twice.
    """
    if h.syncing is not None or h.journal is None:
        return
    if h.state is HomeState.IDLE and event.node == h.book.owner:
        h.attested = True
        lost(h, f"the user confirmed that {home_end.ITS_NODE} is off or was rebooted")
    elif h.book.move is not None:
        h.attested = True
        said = NoCopy(job=h.job, epoch=h.move.epoch, session=h.move.session, answers="attested")
        h.of_move(event.node, said)


def revoked(h: HomeCore, event: Revoked) -> None:
    """IDLE: close the job as lost.  Unlike a user's confirmation, this is not withdrawn if the runner returns."""
    if h.syncing is None and h.journal is not None and h.state is HomeState.IDLE and event.node == h.book.owner:
        home_end.close(h, End(How.LOST, text=event.text, cause=SILENCE))


# ---- what the source is told


def given_back(h: HomeCore, reason: str, hint: str, code: str = "", *, images: bool) -> None:
    """COMMITTED: make the source the runner again, because the job never ran at the destination."""
    move = h.move
    h.fail(reason, hint, code)
    undone_phase = replace(move, phase=Phase.UNDONE)
    h.note(replace(h.book, owner=move.source, epoch=move.epoch.undone, move=undone_phase))
    if h.source_gone:
        source_lost(h, images=images)
    else:
        h.become(HomeState.UNDOING)


def status(h: HomeCore, sender: NodeId, message: Status) -> None:
    """Answer a sealed source's STATUS: repeat ABORT, or tell it to wait or to reclaim the job itself."""
    m, s = h.move.epoch, h.move.session
    if h.state is HomeState.UNDOING:
        h.send(sender, Abort(job=h.job, epoch=m, session=s, dest=h.move.dest))
    else:
        h.send(sender, StatusAck(job=h.job, epoch=m, session=s, reclaim=h.unreachable or h.state is HomeState.UNSURE))
