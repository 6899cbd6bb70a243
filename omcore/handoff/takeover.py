"""Takeover: the runner of a job whose home is gone becomes its authority (J5), and notifies the old one.

Only a running or ended copy may do this: every grant needs a seal from this copy, and it seals only for the authority
in its record.  From the claim until the record is updated, the copy ignores all messages.  If it obeyed the old
authority's FREEZE meanwhile, there would be two authorities, one without a copy.
"""

from __future__ import annotations

from omcore.handoff import home_end
from omcore.handoff.home_core import HomeCore
from omcore.handoff.inputs import Facts, HomeClaimed, TakeOver
from omcore.handoff.machine import Timer
from omcore.handoff.messages import (
    FROM_AUTHORITY,
    TO_HOME,
    TO_PARTICIPANT,
    Clean,
    Held,
    Message,
    Prepare,
    Reclaim,
    Resumed,
    Superseded,
    Undone,
)  # fmt: skip
from omcore.handoff.outputs import BecomeHome, ClaimFailed, ClaimHome
from omcore.handoff.participant_core import ParticipantCore
from omcore.handoff.records import (
    FORMER,
    LEFTOVERS_MOST,
    CopyState,
    Duty,
    End,
    Epoch,
    Fate,
    How,
    Journal,
    Leftover,
    Record,
)
from omcore.types import NodeId, replace

MAY = (CopyState.RUNNING, CopyState.ENDED)


def receivers(message: Message, generation: int | None) -> tuple[bool, bool]:
    """Return whether a message goes to the job's `Home` on this node, and whether it goes to its `Participant`.

    `generation` is that of the `Home`, or None if there is none.  A request from a former home's generation is answered
    by that home and never reaches the participant, which may have been rebooted and would say "no copy".
    """
    asks = isinstance(message, (*FROM_AUTHORITY, Reclaim, Held))
    stale = generation is not None and asks and message.epoch.generation < generation
    to_home = generation is not None and (stale or isinstance(message, TO_HOME))
    return to_home, isinstance(message, TO_PARTICIPANT) and not stale


def may_take(r: Record | None, me: NodeId) -> bool:
    """Return whether this copy may make its node the job's home now."""
    return r is not None and r.state in MAY and r.resumed and r.authority != me


# ---- the node that runs it


def asked(p: ParticipantCore, event: TakeOver) -> None:
    """RUNNING or ENDED: start becoming the job's home, at the user's request, by writing a new journal (J5)."""
    if may_take(p.record, p.me) and p.heir is None:
        claim(p, heir_journal(p.held, p.me))


def claim(p: ParticipantCore, journal: Journal) -> None:
    """Write the takeover journal (J5).  Repeated after a restart if the record was not yet updated."""
    p.heir = journal
    p.emit(ClaimHome(journal))


def heir_journal(r: Record, me: NodeId) -> Journal:
    """Return a new home's first journal, with pending cleanups reconstructed from the outcomes of earlier moves."""
    generation = r.generation + 1
    before = former(r.before, r.authority, me)
    top = Epoch(generation, 0)
    depose = tuple(Leftover(top, node, Duty.DEPOSE) for node in before)
    newest: dict[NodeId, Leftover] = {}  # a peer has one record, so one stopped copy at most
    for stone in r.tombstones:
        duty = {Fate.UNDONE: Duty.DISCARD, Fate.WON: Duty.RETIRE}.get(stone.fate)
        if stone.peer is not None:
            newest.pop(stone.peer, None)
            if duty is not None:
                newest[stone.peer] = Leftover(stone.epoch, stone.peer, duty)
    losers = tuple(newest.values())[-(LEFTOVERS_MOST - 1 - len(depose)) :]
    return Journal(r.job, generation, me, Epoch(generation, 1), 0, r.token, leftovers=(*losers, *depose), before=before)


def former(before: tuple[NodeId, ...], last: NodeId, me: NodeId) -> tuple[NodeId, ...]:
    """Return the job's most recent former homes, oldest first, excluding this node."""
    return tuple(node for node in (*(b for b in before if b != last), last) if node != me)[-FORMER:]


def claimed(p: ParticipantCore, event: HomeClaimed) -> None:
    """Become the job's home once the new journal (J5) is on disk.  Retry the write if that is uncertain."""
    r, heir = p.held, p.heir
    if heir is None:
        return
    if event.ok:
        p.heir = None
        p.write(replace(r, authority=p.me, generation=heir.generation, epoch=heir.epoch, before=heir.before))
        p.emit(BecomeHome(heir))
        return
    p.emit(ClaimFailed(p.job, event.error, again=not event.nothing))
    if event.nothing:
        p.heir = None
    else:
        p._arm(Timer.CLAIM, p.timing.resend_most_s)


def claim_again(p: ParticipantCore) -> None:
    """Retry writing the takeover journal."""
    if p.heir is not None:
        p.emit(ClaimHome(p.heir))


def restarted(p: ParticipantCore, facts: Facts) -> None:
    """Finish a takeover whose journal (J5) a starting engine finds ahead of the record."""
    heir, r = facts.heir, p.record
    if heir is not None and r is not None and may_take(r, p.me) and heir.generation > r.generation:
        claim(p, heir)


def outdated(p: ParticipantCore, sender: NodeId, message: Message) -> bool:
    """Return whether a message comes from a superseded home, and if so notify that home."""
    r = p.record
    if r is None or message.epoch.generation >= r.generation:
        return False
    if isinstance(message, FROM_AUTHORITY):
        # The token opens the old journal to whoever has it: only those who had it anyway are told.
        if sender in r.before:
            top = Epoch(r.generation, 0)
            p.send(sender, Superseded(job=p.job, epoch=top, authority=r.authority, token=r.token))
        else:
            p.drop(sender, message, "an authority of a lower generation")
        return True
    if isinstance(message, (Resumed, Undone)) and sender in r.before:
        p.send(sender, Clean(job=p.job, epoch=message.epoch))  # a stopped copy of a lower generation is not here
        return True
    return False


# ---- the old authority


def superseded(h: HomeCore, sender: NodeId, message: Superseded) -> None:
    """Close this journal on SUPERSEDED with a higher generation and the job's token."""
    if not _rules(h, message.epoch.generation, message.token):
        h.drop(sender, message, "wrong token or generation")
    elif h.book.end is not None and not h.book.end.attested:
        h.send(sender, Clean(job=h.job, epoch=message.epoch))
    else:
        _close(h, message.authority, message.epoch)


def invited(h: HomeCore, sender: NodeId, message: Prepare) -> None:
    """Close this journal when a home of a later generation invites this node."""
    end = h.book.end
    if _rules(h, message.epoch.generation, message.token) and (end is None or end.attested):
        _close(h, sender, Epoch(message.epoch.generation, 0))


def _rules(h: HomeCore, generation: int, token: bytes) -> bool:
    return token == h.book.token and generation > h.book.generation


def _close(h: HomeCore, authority: NodeId, epoch: Epoch) -> None:
    """Close the journal as superseded (J4).  Only we can cancel an invitation that the source never saw."""
    book, move = h.book, h.book.move
    if move is not None:
        book = book.with_leftover(move.epoch, move.dest, Duty.DISCARD)
    home_end.close(h, End(How.SUPERSEDED), replace(book, owner=authority, epoch=epoch))


# ---- the new authority


def outdated_asks(h: HomeCore, sender: NodeId, message: Message) -> bool:
    """Return whether a message comes from a home that this one superseded, and if so notify it.

    The other end of a move from that time is among the leftovers, so it learns the outcome anyway.
    """
    book = h.book
    if message.epoch.generation >= book.generation or not isinstance(message, (*FROM_AUTHORITY, Reclaim, Held)):
        return False
    if sender in book.before:
        h.send(sender, home_end.word(h, Epoch(book.generation, 0)))
    elif isinstance(message, FROM_AUTHORITY):
        h.drop(sender, message, "an authority of a lower generation")
    return True
