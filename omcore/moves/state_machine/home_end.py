"""What home does about losers that have not confirmed, about the job's end, and to see whether its owner lives."""

from __future__ import annotations

from omcore.moves.state_machine.home_core import HomeCore
from omcore.moves.state_machine.home_state import HomeState, Sync
from omcore.moves.state_machine.inputs import AllOutputDelivered, CheckOwner, MoveRequested
from omcore.moves.state_machine.messages import (
    Clean,
    Discarded,
    Drop,
    Dropped,
    Ended,
    EndedAck,
    Message,
    NoCopy,
    Prepared,
    Ready,
    Resumed,
    Retired,
    Status,
    Superseded,
    Undone,
    Voided,
)  # fmt: skip
from omcore.moves.state_machine.outputs import AwaitOutput, MoveEnded, OwnerIs, Reopened, ReportEnd
from omcore.moves.state_machine.records import Duty, End, Epoch, How, Journal, bounded
from omcore.types import NodeId, replace

ENDS = {
    How.LOST: "the job is lost",
    How.DROPPED: "the job was dropped",
    How.SUPERSEDED: "another node has taken the job over",
}
"""What a request hears that the job's end came before."""

# ---- leftovers


def leftover_words(h: HomeCore) -> list[tuple[NodeId, Message]]:
    """The winner's word, to losers that have not confirmed."""
    said: list[tuple[NodeId, Message]] = []
    for left in h.book.leftovers:
        if left.duty is Duty.DEPOSE:
            said.append((left.node, word(h, left.epoch)))
        elif left.duty is Duty.RETIRE:
            said.append((left.node, Resumed(job=h.job, epoch=left.epoch)))
        else:
            said.append((left.node, Undone(job=h.job, epoch=left.epoch)))
    return said


def word(h: HomeCore, epoch: Epoch) -> Superseded:
    """What an old authority is told until it has closed its journal; `epoch` names the generation that rules."""
    return Superseded(job=h.job, epoch=epoch, authority=h.me, token=h.book.token)


def confirmed(h: HomeCore, sender: NodeId, message: Retired | Discarded | Clean) -> None:
    """A loser deleted what it held."""
    duties = {Retired: (Duty.RETIRE,), Discarded: (Duty.DISCARD,), Clean: tuple(Duty)}[type(message)]
    kept = tuple(
        one
        for one in h.book.leftovers
        if not (one.node == sender and one.epoch == message.epoch and one.duty in duties)
    )
    if kept != h.book.leftovers:
        h.note(replace(h.book, leftovers=kept))
        return
    h.of_move(sender, message)


def ended(h: HomeCore, sender: NodeId, message: Ended) -> None:
    """From the owner under its epoch, or the source under m + 1: wait for the last output, then close."""
    if h.state is HomeState.CLOSED and not hopeful(h):
        h.send(sender, EndedAck(job=h.job, epoch=message.epoch))
    elif ended_by_owner(h, sender, message.epoch):
        message = replace(message, end=message.end.cut())
        h.ending = (sender, message)
        h.emit(AwaitOutput(h.job, message.end))
    else:
        h.drop(sender, message, "not the owner under its epoch")


def ended_by_owner(h: HomeCore, sender: NodeId, epoch: Epoch) -> bool:
    """Whether an end under `epoch` can be the job's end."""
    book, move = h.book, h.book.move
    if h.state is HomeState.OPENING:
        return False
    if sender == book.owner and epoch == book.epoch:
        return True
    return move is not None and sender == move.source and epoch == move.epoch.undone


def delivered(h: HomeCore, event: AllOutputDelivered) -> None:
    """The terminal has everything: J4."""
    if h.syncing is not None or h.ending is None or (h.state is HomeState.CLOSED and not hopeful(h)):
        return
    sender, message = h.ending
    book, move = h.book, h.book.move
    if not ended_by_owner(h, sender, message.epoch):
        h.ending = None
        return
    if move is not None and sender == move.source:
        book = book.with_leftover(move.epoch, move.dest, Duty.DISCARD)
    elif move is not None:
        book = book.with_leftover(move.epoch, move.source, Duty.RETIRE)
    h.sync(Sync.END, replace(book, owner=sender, epoch=message.epoch, move=None, end=message.end))


def close(h: HomeCore, end: End, book: Journal | None = None) -> None:
    """J4 for lost, dropped and superseded; `book`: where more than the end has changed."""
    h.ending = None
    h.sync(Sync.END, replace(book or h.book, move=None, end=end))


def closed(h: HomeCore, ok: bool) -> None:
    """J4 is durable: show it, acknowledge it.  If not, the question comes again."""
    if not ok:
        return
    end = h.book.end
    if end is None:
        return
    h.become(HomeState.CLOSED)
    request = h.request
    h.forget_move()
    h.asking_owner = False
    h.emit(ReportEnd(h.job, end))
    text = ENDS.get(end.how, "the job ended first")
    if request is not None:
        h.emit(MoveEnded(h.job, h.book.epoch, False, request.to, request.ticket, text))
    if h.waiting is not None:
        h.emit(not_begun(h, h.waiting, text))
        h.waiting = None
    if h.ending is not None:
        h.send(h.ending[0], EndedAck(job=h.job, epoch=h.ending[1].epoch))
        h.ending = None


def not_begun(h: HomeCore, event: MoveRequested, why: str) -> MoveEnded:
    """A request that never got a number."""
    return MoveEnded(h.job, None, False, event.to, event.ticket, bounded(why))


GIVEN_UP = "a person gave it up"
ITS_NODE = "its node"
"""In the text of an end: the node that ran the job; who knows its name puts that in its place."""


def drop_stray(h: HomeCore, sender: NodeId, message: Ready | Voided | Status | Prepared) -> None:
    """CLOSED: whoever still holds a stopped copy may delete it; not where only a person's word says that it ended."""
    book = h.book
    if hopeful(h):
        if isinstance(message, Status) and sender == book.owner and message.epoch == book.epoch:
            h.sync(Sync.REOPEN, replace(book, end=None))
    elif book.end is not None and book.end.how is not How.SUPERSEDED:
        h.send(sender, Drop(job=h.job, epoch=message.epoch, session=message.session))


def hopeful(h: HomeCore) -> bool:
    """CLOSED, lost, but only by a person's word: its owner may turn up."""
    return _attested(h, How.LOST)


def pursued(h: HomeCore) -> bool:
    """CLOSED, given up while its owner was not heard of: should that turn up with the job, it is ended there."""
    return _attested(h, How.DROPPED)


def _attested(h: HomeCore, how: How) -> bool:
    end = h.book.end
    return h.state is HomeState.CLOSED and end is not None and end.attested and end.how is how


def reopened(h: HomeCore, ok: bool) -> None:
    """The owner of a lost job has turned up, and that is durable; if not, the question comes again.

    What it said may be from before its node went down, so it is asked once more.
    """
    if ok:
        h.become(HomeState.IDLE)
        h.asking_owner = True
        h.emit(Reopened(h.job), OwnerIs(h.job, h.book.owner, h.book.epoch, h.book.out_floor))


def give_up(h: HomeCore) -> None:
    """IDLE: a person gives up a job whose owner is not heard of."""
    close(h, End(How.DROPPED, text=GIVEN_UP, attested=True))


def lost_for_good(h: HomeCore) -> None:
    """A person waits for it no longer: whatever turns up of it is deleted."""
    if hopeful(h):
        h.sync(Sync.FORGO, replace(h.book, end=End(How.DROPPED, text=GIVEN_UP, attested=True)))


def forgone(h: HomeCore, ok: bool) -> None:
    """That is durable, or the person asks again."""
    if ok and h.book.end is not None:
        h.emit(ReportEnd(h.job, h.book.end))


def owner_dropped(h: HomeCore, sender: NodeId, message: Dropped | NoCopy) -> None:
    """CLOSED: the owner of a job that was given up holds nothing of it any more."""
    end = h.book.end
    if pursued(h) and end is not None and sender == h.book.owner and message.epoch == h.book.epoch:
        h.note(replace(h.book, end=replace(end, attested=False)))


# ---- is the owner still there?


def check_owner(h: HomeCore, event: CheckOwner) -> None:
    """Ask the owner's node for this very epoch; during a move only afterwards."""
    if h.state is not HomeState.CLOSED:
        h.nonce = event.nonce
        h.asking_owner = True


def owner_answers(h: HomeCore, sender: NodeId, message: Status) -> None:
    """IDLE: it runs."""
    if sender == h.book.owner and message.epoch == h.book.epoch:
        h.asking_owner = False


def owner_gone(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """IDLE: NOCOPY to this very question is the proof that the job is lost."""
    book = h.book
    this = message.answers == "probe" and message.epoch == book.epoch and message.nonce == h.nonce
    if h.asking_owner and sender == book.owner and this and message.session is None:
        close(h, End(How.LOST, text=f"{ITS_NODE} was rebooted"))
