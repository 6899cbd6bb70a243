"""Home's transitions for unconfirmed deletions of old copies, for the job's end, and for probing its runner."""

from __future__ import annotations

from omcore.handoff.home_core import HomeCore
from omcore.handoff.home_state import HomeState, Sync
from omcore.handoff.inputs import AllOutputDelivered, CheckRunner, MoveRequested
from omcore.handoff.messages import (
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
from omcore.handoff.outputs import AwaitOutput, MoveEnded, Reopened, ReportEnd, RunnerIs
from omcore.handoff.records import Duty, End, Epoch, How, Journal, bounded
from omcore.types import NodeId, replace

ENDS = {
    How.LOST: "the job is lost",
    How.DROPPED: "the job was dropped",
    How.SUPERSEDED: "another node has taken the job over",
}
"""The reason given to a move request when the job ended first."""

# ---- leftovers


def leftover_words(h: HomeCore) -> list[tuple[NodeId, Message]]:
    """Return the messages that remind nodes to delete obsolete copies of the job, or to stop acting as its home."""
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
    """Return the SUPERSEDED sent to a former home until it closes its journal.  `epoch` has the new generation."""
    return Superseded(job=h.job, epoch=epoch, authority=h.me, token=h.book.token)


def confirmed(h: HomeCore, sender: NodeId, message: Retired | Discarded | Clean) -> None:
    """Handle a node's confirmation that it deleted its obsolete copy."""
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
    """Handle ENDED from the runner, or from a source that rolled back: await the last output, then close the job."""
    if h.state is HomeState.CLOSED and not hopeful(h):
        h.send(sender, EndedAck(job=h.job, epoch=message.epoch))
    elif ended_by_runner(h, sender, message.epoch):
        move = h.book.move
        if move and sender == move.dest and message.end.how is How.EXITED and h.syncing is None:
            # It has run there, so its move has succeeded.  RESUMED may come later, or have been lost.
            h.of_move(sender, Resumed(job=h.job, epoch=message.epoch, session=move.session))
        message = replace(message, end=message.end.cut())
        h.ending = (sender, message)
        h.emit(AwaitOutput(h.job, message.end))
    else:
        h.drop(sender, message, "not the owner under its epoch")


def ended_by_runner(h: HomeCore, sender: NodeId, epoch: Epoch) -> bool:
    """Return whether `sender` may report the job's end under `epoch`: as its runner, or as a source that resumed."""
    book, move = h.book, h.book.move
    if h.state is HomeState.OPENING:
        return False
    if sender == book.owner and epoch == book.epoch:
        return True
    return move is not None and sender == move.source and epoch == move.epoch.undone


def delivered(h: HomeCore, event: AllOutputDelivered) -> None:
    """Write the job's end to the journal (J4), once the terminal has all output."""
    if h.syncing is not None or h.ending is None or (h.state is HomeState.CLOSED and not hopeful(h)):
        return
    sender, message = h.ending
    book, move = h.book, h.book.move
    if not ended_by_runner(h, sender, message.epoch):
        h.ending = None
        return
    if move is not None and sender == move.source:
        book = book.with_leftover(move.epoch, move.dest, Duty.DISCARD)
    elif move is not None:
        book = book.with_leftover(move.epoch, move.source, Duty.RETIRE)
    h.sync(Sync.END, replace(book, owner=sender, epoch=message.epoch, move=None, end=message.end))


def close(h: HomeCore, end: End, book: Journal | None = None) -> None:
    """Write the end of a lost, dropped or superseded job (J4).  Pass `book` if other fields change too."""
    h.ending = None
    h.sync(Sync.END, replace(book or h.book, move=None, end=end))


def closed(h: HomeCore, ok: bool) -> None:
    """Report and acknowledge the job's end once J4 is durable.  After a failure, a resent message retries it."""
    if not ok:
        return
    end = h.book.end
    if end is None:
        return
    h.become(HomeState.CLOSED)
    request = h.request
    h.forget_move()
    h.asking_runner = False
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
    """Return the failure result for a move request that was refused or cancelled before it started."""
    return MoveEnded(h.job, None, False, event.to, event.ticket, bounded(why))


GIVEN_UP = "a person gave it up"
ITS_NODE = "its node"
"""A placeholder in an end's text, replaced with the runner's name for display."""


def drop_stray(h: HomeCore, sender: NodeId, message: Ready | Voided | Status | Prepared) -> None:
    """CLOSED: let a node delete its stopped copy, unless the job is only presumed lost."""
    book = h.book
    if hopeful(h):
        if isinstance(message, Status) and sender == book.owner and message.epoch == book.epoch:
            h.sync(Sync.REOPEN, replace(book, end=None))
    elif book.end is not None and book.end.how is not How.SUPERSEDED:
        h.send(sender, Drop(job=h.job, epoch=message.epoch, session=message.session))


def hopeful(h: HomeCore) -> bool:
    """Return whether the job is closed as lost only on the user's confirmation, so its runner may return."""
    return _attested(h, How.LOST)


def pursued(h: HomeCore) -> bool:
    """Return whether the user dropped the job while its runner was silent, so that it must still be killed there."""
    return _attested(h, How.DROPPED)


def _attested(h: HomeCore, how: How) -> bool:
    end = h.book.end
    return h.state is HomeState.CLOSED and end is not None and end.attested and end.how is how


def reopened(h: HomeCore, ok: bool) -> None:
    """Reopen a lost job whose runner has returned, once that is durable.  After a failure, probing continues.

    The runner's answer may predate its failure, so it is probed once more.
    """
    if ok:
        h.become(HomeState.IDLE)
        h.asking_runner = True
        h.emit(Reopened(h.job), RunnerIs(h.job, h.book.owner, h.book.epoch, h.book.out_floor))


def give_up(h: HomeCore) -> None:
    """IDLE: abandon a job whose runner is not responding, at the user's request."""
    close(h, End(How.DROPPED, text=GIVEN_UP, attested=True))


def lost_for_good(h: HomeCore) -> None:
    """Abandon a job that was presumed lost, so that any copy which reappears is deleted."""
    if hopeful(h):
        h.sync(Sync.FORGO, replace(h.book, end=End(How.DROPPED, text=GIVEN_UP, attested=True)))


def forgone(h: HomeCore, ok: bool) -> None:
    """Report a lost job as abandoned once that is durable.  Otherwise the user must retry."""
    if ok and h.book.end is not None:
        h.emit(ReportEnd(h.job, h.book.end))


def runner_dropped(h: HomeCore, sender: NodeId, message: Dropped | NoCopy) -> None:
    """CLOSED: record that the runner of an abandoned job no longer holds a copy."""
    end = h.book.end
    if pursued(h) and end is not None and sender == h.book.owner and message.epoch == h.book.epoch:
        h.note(replace(h.book, end=replace(end, attested=False)))


# ---- probing the runner


def check_runner(h: HomeCore, event: CheckRunner) -> None:
    """Start probing the runner for the current epoch, after any open move has ended."""
    if h.state is not HomeState.CLOSED:
        h.nonce = event.nonce
        h.asking_runner = True


def runner_answers(h: HomeCore, sender: NodeId, message: Status) -> None:
    """IDLE: stop probing, because the runner has confirmed that the job runs."""
    if sender == h.book.owner and message.epoch == h.book.epoch:
        h.asking_runner = False


def runner_gone(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """IDLE: close the job as lost if the runner answers the current probe with NOCOPY."""
    book = h.book
    this = message.answers == "probe" and message.epoch == book.epoch and message.nonce == h.nonce
    if h.asking_runner and sender == book.owner and this and message.session is None:
        close(h, End(How.LOST, text=f"{ITS_NODE} was rebooted"))
