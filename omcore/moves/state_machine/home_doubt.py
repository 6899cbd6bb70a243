"""What home does when a node lost its copy: lost by proof, or a doubt that only a person can settle."""

from __future__ import annotations

from omcore.moves.state_machine import home_end
from omcore.moves.state_machine.home_core import HomeCore
from omcore.moves.state_machine.home_state import HomeState, Sync
from omcore.moves.state_machine.inputs import Attested, Decision
from omcore.moves.state_machine.machine import Timer
from omcore.moves.state_machine.messages import (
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
from omcore.moves.state_machine.outputs import Doubt
from omcore.moves.state_machine.records import End, Epoch, How, Move, Phase
from omcore.types import NodeId, replace

STATES = (HomeState.DOUBT1, HomeState.DOUBT2)


def words(h: HomeCore) -> list[tuple[NodeId, Message]]:
    """In doubt the holder is asked again and again: a fact that arrives wins over any decision."""
    move = h.move
    holder = move.source if h.state is HomeState.DOUBT1 else move.dest
    if h.dropping:
        return [(holder, Drop(job=h.job, epoch=move.epoch, session=move.session))]
    return [(holder, Probe(job=h.job, epoch=move.epoch, session=move.session))]


# ---- proofs of absence


def no_copy(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """FREEZING, UNDOING: the source rebooted, so only the dest can hold the job; or it does not either."""
    move = h.move
    if sender == move.source:
        h.mark(source_gone=True)
        h._stop(Timer.READY)
    elif message.session == move.session and h.source_gone:
        source_lost(h, images=False)


def no_copy_committed(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """COMMITTED: the dest rebooted: ask the source what it holds.  Both gone: lost."""
    move = h.move
    if sender == move.source:
        h.mark(source_gone=True)
    elif message.session == move.session and message.ran == "no":
        given_back(h, "the destination was rebooted before the job ran there", "", images=False)
        return
    elif message.session == move.session:
        h.mark(dest_gone=True)
        h.ran = message.ran
    if h.source_gone and h.dest_gone:
        lost(h, "both nodes were rebooted during the move")


def no_copy_doubt(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """In doubt: the holder is gone, too."""
    move = h.move
    holder = move.source if h.state is HomeState.DOUBT1 else move.dest
    if sender == holder and (sender == move.source or message.session == move.session):
        gone(h)


def gone(h: HomeCore) -> None:
    """Nobody holds the job any more."""
    if h.dropping:
        home_end.close(h, End(How.DROPPED, text=home_end.GIVEN_UP))
    else:
        lost(h, "both nodes of the move were rebooted")


def lost(h: HomeCore, text: str) -> None:
    """No copy is left; where a person's word was part of the proof, the end says so."""
    home_end.close(h, End(How.LOST, text=text, attested=h.attested))


def source_lost(h: HomeCore, *, images: bool) -> None:
    """The source is gone and the dest gave its vote back: images left are a doubt, none is a loss."""
    if images:
        doubt2(h)
    else:
        gone(h)


def retired_undoing(h: HomeCore, sender: NodeId, message: Retired) -> None:
    """UNDOING by a person's word, but the source had heard of the dest and deleted: that stands."""
    h.mark(source_gone=True)


def dest_holds(h: HomeCore, sender: NodeId, message: Ready | Voided) -> None:
    """UNDOING: of interest only when the source is known gone."""
    if h.source_gone:
        source_lost(h, images=isinstance(message, Ready) or message.images)


def dest_discarded(h: HomeCore, sender: NodeId, message: Discarded) -> None:
    """FREEZING, UNDOING, DOUBT 2: the source had said UNDONE, ran and is gone."""
    if h.source_gone:
        gone(h)


def dest_void(h: HomeCore, sender: NodeId, message: Voided) -> None:
    """DOUBT 2: its images are gone after all."""
    if not message.images:
        gone(h)


# ---- doubts


def source_holds(h: HomeCore, sender: NodeId, message: Status) -> None:
    """COMMITTED: a sealed source; with the dest's copy gone that is DOUBT 1, else just a nudge."""
    if not h.dest_gone or message.state != "sealed":
        status(h, sender, message)
        return
    h.become(HomeState.DOUBT1)
    if not message.dead:
        h.emit(Doubt(h.job, 1, h.move.epoch, h.move.source, h.move.dest, ("rerun", "drop"), h.ran))
    holder_dead(h, sender, message)


def holder_dead(h: HomeCore, sender: NodeId, message: Status) -> None:
    """DOUBT 1: there may be nothing left to decide about; then the source is told to go on, and ends the job."""
    if message.dead:
        decided(h, Decision("rerun"))


def doubt2(h: HomeCore) -> None:
    """The dest holds the only images, and the source may have run on before it was rebooted."""
    h.become(HomeState.DOUBT2)
    h.salvaging = False
    h.emit(Doubt(h.job, 2, h.move.epoch, h.move.dest, h.move.source, ("salvage", "drop")))


def over(h: HomeCore, move: Move) -> None:
    """The doubt is settled, by a person or by a fact."""
    h.emit(Doubt(h.job, 0, move.epoch, h.book.owner, h.book.owner))


def decided(h: HomeCore, event: Decision) -> None:
    """A person chose.  It holds when the holder confirms."""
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
    """The decision is durable: tell the source."""
    if ok:
        h.fail("the destination lost the job after it was handed over")
        h.become(HomeState.UNDOING)
        over(h, h.move)


def salvage(h: HomeCore, ok: bool) -> None:
    """The new number is durable: tell the dest.  From here it is a move whose source is known gone."""
    if ok:
        h.become(HomeState.FREEZING)
        h.source_gone = h.salvaging = True
        h.dest_gone = False
        over(h, h.move)


def dropped(h: HomeCore, sender: NodeId, message: Dropped) -> None:
    """In doubt: the holder deleted its copy on a person's word."""
    holder = h.move.source if h.state is HomeState.DOUBT1 else h.move.dest
    if h.dropping and sender == holder:
        gone(h)


def attested(h: HomeCore, event: Attested) -> None:
    """A person swears that a node is off or was rebooted: as if it had said NOCOPY.  If that is not so, the job
    may run twice.
    """
    if h.syncing is not None or h.journal is None:
        return
    if h.state is HomeState.IDLE and event.node == h.book.owner:
        h.attested = True
        lost(h, f"a person says that {home_end.ITS_NODE} is off or was rebooted")
    elif h.book.move is not None:
        h.attested = True
        said = NoCopy(job=h.job, epoch=h.move.epoch, session=h.move.session, answers="attested")
        h.of_move(event.node, said)


# ---- what the source is told


def given_back(h: HomeCore, reason: str, hint: str, *, images: bool) -> None:
    """COMMITTED, but it never ran at the dest: the source is the owner again."""
    move = h.move
    h.fail(reason, hint)
    undone_phase = replace(move, phase=Phase.UNDONE)
    h.note(replace(h.book, owner=move.source, epoch=move.epoch.undone, move=undone_phase))
    if h.source_gone:
        source_lost(h, images=images)
    else:
        h.become(HomeState.UNDOING)


def status(h: HomeCore, sender: NodeId, message: Status) -> None:
    """A sealed source nudges: say our word again, or wait, or that it should ask the dest itself."""
    m, s = h.move.epoch, h.move.session
    if h.state is HomeState.UNDOING:
        h.send(sender, Abort(job=h.job, epoch=m, session=s, dest=h.move.dest))
    else:
        h.send(sender, StatusAck(job=h.job, epoch=m, session=s, reclaim=h.unreachable or h.state is HomeState.UNSURE))
