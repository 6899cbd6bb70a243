"""Home's transitions in an ordinary move, from the request until the obsolete copy is deleted."""

from __future__ import annotations

from omcore.errors import STREAM_CUT
from omcore.handoff import home_doubt, home_end
from omcore.handoff.home_core import HomeCore
from omcore.handoff.home_state import HomeState, Sync
from omcore.handoff.inputs import CancelRequested, MoveRequested  # fmt: skip
from omcore.handoff.machine import Timer
from omcore.handoff.messages import (
    ABORTED,
    Abort,
    Adopt,
    Discarded,
    Drop,
    Freeze,
    Go,
    Message,
    NoCopy,
    Prepare,
    Prepared,
    Probe,
    Ready,
    Reclaim,
    Resumed,
    Retired,
    Undone,
    Voided,
)  # fmt: skip
from omcore.handoff.outputs import MoveEnded, Progress, ReportEnd, RunnerIs
from omcore.handoff.records import LEFTOVERS_MOST, Duty, Epoch, Move, Phase, bounded
from omcore.types import NodeId, Step, replace


def words(h: HomeCore) -> list[tuple[NodeId, Message]]:
    """Return the messages that home resends until answered, to advance a move or to probe the job's runner."""
    job, book = h.job, h.book
    asking = h.asking_runner if h.state is HomeState.IDLE else home_end.hopeful(h)
    if asking:
        return [(book.owner, Probe(job=job, epoch=book.epoch, nonce=h.nonce))]
    if home_end.pursued(h):
        return [(book.owner, Drop(job=job, epoch=book.epoch))]
    move = book.move
    if move is None:
        return []
    m, s = move.epoch, move.session
    match h.state:
        case HomeState.PREPARING:
            return [(move.dest, _prepare(h, move))]
        case HomeState.FREEZING if h.salvaging:
            return [(move.dest, Adopt(job=job, epoch=m, session=s))]
        case HomeState.FREEZING if not h.source_gone:
            return [(move.source, _freeze(h, move))]
        case HomeState.UNSURE:
            return [(move.dest, Reclaim(job=job, epoch=m, session=s, why="home's disk failed"))]
        case HomeState.COMMITTED if not h.dest_gone:
            return [(move.dest, Go(job=job, epoch=m, session=s))]
        case HomeState.COMMITTED:
            return [(move.source, Probe(job=job, epoch=m, session=s))]
        case HomeState.UNDOING if not h.source_gone:
            return [(move.source, Abort(job=job, epoch=m, session=s, dest=move.dest))]
        case HomeState.FREEZING | HomeState.UNDOING:
            return [(move.dest, Probe(job=job, epoch=m, session=s))]
    return []


def _prepare(h: HomeCore, move: Move) -> Prepare:
    q = h.request or MoveRequested(move.dest)
    return Prepare(
        job=h.job,
        epoch=move.epoch,
        source=move.source,
        token=h.book.token,
        rss_bytes=q.rss_bytes,
        mode=q.mode,
        stdio=q.stdio,
        uid=q.uid,
        digest=q.digest,
        spec=q.spec,
        before=h.book.before,
    )


def _freeze(h: HomeCore, move: Move) -> Freeze:
    q = h.request or MoveRequested(move.dest)
    where = h.invitation
    return Freeze(
        job=h.job,
        epoch=move.epoch,
        session=move.session,
        dest=move.dest,
        address=where.address if where else "",
        key=where.key if where else b"",
        mode=q.mode,
        max_freeze_s=_most_freeze_s(h, q) + q.ahead_s,
        spec=q.spec,
    )


def _most_freeze_s(h: HomeCore, request: MoveRequested) -> float:
    """Return the freeze limit.  The caller can raise it, but not lower it below what a slow machine needs."""
    return max(10.0 * h.patience, 3 * request.forecast_s, request.max_freeze_s or 0.0)


# ---- opening


def opened(h: HomeCore, ok: bool) -> None:
    """Continue from the journal's state once it has been read and synced; retry later if the sync failed."""
    if not ok:
        h._arm(Timer.GRANT, h.timing.resend_most_s)  # try again; nothing may be said meanwhile
        return
    book = h.book
    h.disk_error = ""
    if book.end is not None:
        h.become(HomeState.CLOSED)
        h.emit(ReportEnd(h.job, book.end))
        if h.waiting is not None:
            h.emit(home_end.not_begun(h, h.waiting, "the job has ended"))
            h.waiting = None
        return
    h.emit(RunnerIs(h.job, book.owner, book.epoch, book.out_floor))
    if book.move is None:
        h.become(HomeState.IDLE)
        h.asking_runner = not h.new
        _next(h)
        return
    h.fail("home's engine restarted during the move", "the job keeps running; move it again")
    if book.move.phase is Phase.PREPARE:
        _cancel_prepared(h)
    elif book.move.phase is Phase.COMMITTED:
        h.become(HomeState.COMMITTED)
        h._await(Timer.GRANT, h.timing.grant_s)
    else:
        h.become(HomeState.UNDOING)


def open_again(h: HomeCore) -> None:
    """OPENING: retry the first sync of the job's journal."""
    h.sync(Sync.OPEN, h.book)


# ---- requests


def requested(h: HomeCore, event: MoveRequested) -> None:
    """Start the requested move, or queue it in place of any earlier request."""
    why = _refusal(h, event)
    if why:
        h.emit(Progress(h.job, h.book.epoch, Step.REFUSED, why), home_end.not_begun(h, event, why))
    elif h.state is HomeState.IDLE and h.syncing is None:
        _start(h, event)
    else:
        if h.waiting is not None:
            h.emit(home_end.not_begun(h, h.waiting, "a later request replaced it"))
        h.waiting = event


def _refusal(h: HomeCore, event: MoveRequested) -> str:
    if h.state is HomeState.CLOSED:
        return "the job has ended"
    if h.disk_error:
        return f"home's journal cannot be written: {h.disk_error}"
    if h.state in (HomeState.DOUBT1, HomeState.DOUBT2):
        return "the last move is in doubt: it must be resolved first"
    if len(h.book.leftovers) >= LEFTOVERS_MOST:
        return "too many nodes have not yet confirmed that they deleted old copies"
    if h.state is HomeState.IDLE and event.to == h.book.owner:
        return "it is there already"
    return ""


def _start(h: HomeCore, event: MoveRequested) -> None:
    """Begin a move by writing it to the journal (J1), which uses up its epoch whatever the outcome."""
    book = h.book
    last = book.last + 2
    m = Epoch(book.generation, last)
    h.request = event
    move = Move(m, book.owner, event.to, None, Phase.PREPARE)
    h.emit(Progress(h.job, m, Step.PREPARE))
    h.sync(Sync.BEGIN, replace(book, last=last, move=move))


def begun(h: HomeCore, ok: bool) -> None:
    """Ask the destination to prepare, once the start of the move (J1) is on disk."""
    if ok:
        h.become(HomeState.PREPARING)
        request = h.request or MoveRequested(h.move.dest)
        # The job is not frozen yet.
        h._arm(Timer.PREPARE, request.prefetch_s + max(h.timing.prepare_s * h.patience, request.max_freeze_s or 0.0))
        return
    h.journal = replace(h.book, last=h.book.last + 2)
    _close_request(h, Epoch(h.book.generation, h.book.last), False, h.disk_error, "look at home's disk")


def _next(h: HomeCore) -> None:
    if h.waiting is not None and h.state is HomeState.IDLE and h.syncing is None:
        event, h.waiting = h.waiting, None
        requested(h, event)


def cancel_requested(h: HomeCore, event: CancelRequested) -> None:
    """Cancel the open move at the user's request, which is possible until the commit."""
    if h.waiting is not None:
        h.emit(home_end.not_begun(h, h.waiting, "cancelled"))
        h.waiting = None
    if h.syncing in (Sync.BEGIN, Sync.FREEZE):
        h.cancelled = True
    elif h.syncing is None:
        cancel(h)


def can_cancel(h: HomeCore) -> bool:
    """Return whether a cancel that comes now takes effect: from the request to the commit."""
    if h.syncing is not None:
        return h.syncing in (Sync.BEGIN, Sync.FREEZE)
    return (
        h.waiting is not None or h.state is HomeState.PREPARING or (h.state is HomeState.FREEZING and not h.source_gone)
    )


def cancel(h: HomeCore) -> None:
    """Cancel the move if PREPARING, or roll it back if FREEZING with a live source.  Later it is too late."""
    h_move = h.book.move
    if h.state is HomeState.PREPARING:
        h.fail("cancelled")
        _cancel_prepared(h)
    elif h.state is HomeState.FREEZING and not h.source_gone:
        h.fail("cancelled")
        h.become(HomeState.UNDOING)
    elif h_move is not None:
        h.emit(Progress(h.job, h_move.epoch, Step.COMMIT, "too late to cancel; move it back when it has arrived"))


# ---- preparing


def prepared(h: HomeCore, sender: NodeId, message: Prepared) -> None:
    """PREPARING: write the destination's session to the journal (J2), so that the freeze can start."""
    if message.session is None:
        return
    h._stop(Timer.PREPARE)
    h.invitation = message
    h.sync(Sync.FREEZE, h.with_move(replace(h.move, session=message.session, phase=Phase.FREEZE)))


def freeze_noted(h: HomeCore, ok: bool) -> None:
    """Tell the source to freeze the job, once the destination's session (J2) is on disk."""
    if not ok:
        h.fail(h.disk_error, "look at home's disk")
        _cancel_prepared(h)
        return
    request = h.request or MoveRequested(h.move.dest)
    h.become(HomeState.FREEZING)
    h._arm(Timer.READY, request.ahead_s + max(3 * request.forecast_s + 10.0 * h.patience, _most_freeze_s(h, request)))
    h.emit(Progress(h.job, h.move.epoch, Step.FREEZE))


def refused(h: HomeCore, sender: NodeId, message: Voided) -> None:
    """PREPARING: cancel the move because the destination refused it.  The job is untouched."""
    h.fail(message.reason or "the destination refused", message.hint, message.code)
    _cancel_prepared(h)


def prepare_late(h: HomeCore) -> None:
    """PREPARING: cancel the move because the destination did not answer in time."""
    h.fail("the destination did not answer", "is it up and reachable?")
    _cancel_prepared(h)


def _cancel_prepared(h: HomeCore) -> None:
    """Cancel a move before the source is involved, so that only the destination must clean up."""
    move = h.move
    h.note(h.with_move(None).with_leftover(move.epoch, move.dest, Duty.DISCARD))
    h.become(HomeState.IDLE)
    _close_request(h, move.epoch, False, h.reason, h.hint)


def _close_request(h: HomeCore, epoch: Epoch, ok: bool, reason: str, hint: str) -> None:
    to = h.request.to if h.request else h.book.owner
    ticket = h.request.ticket if h.request else ""
    h.emit(
        Progress(h.job, epoch, Step.DONE if ok else Step.BACK, bounded(reason)),
        MoveEnded(
            h.job,
            epoch,
            ok,
            dest=to,
            ticket=ticket,
            reason=bounded(reason),
            hint=bounded(hint),
            code="" if ok else h.code,
        ),
    )
    h.forget_move()
    _next(h)


# ---- freezing and commit


def ready(h: HomeCore, sender: NodeId, message: Ready) -> None:
    """FREEZING: commit the move (J3) when the destination reports that the job is restored."""
    h._stop(Timer.READY)
    move = h.move
    h.emit(Progress(h.job, move.epoch, Step.COMMIT))
    commit = replace(h.book, owner=move.dest, epoch=move.epoch, move=replace(move, phase=Phase.COMMITTED))
    h.sync(Sync.COMMIT, commit)


def committed(h: HomeCore, ok: bool) -> None:
    """Send GO if the commit (J3) is durable.  If that is uncertain, send RECLAIM, and neither GO nor ABORT."""
    h.become(HomeState.COMMITTED if ok else HomeState.UNSURE)
    if ok:
        h._await(Timer.GRANT, h.timing.grant_s)
    else:
        h.fail(h.disk_error, "look at home's disk")


def voided(h: HomeCore, sender: NodeId, message: Voided) -> None:
    """FREEZING, UNSURE: roll back, because the destination voided the move before any GO."""
    h.fail(message.reason or "the destination rolled the move back", message.hint, message.code)
    if h.source_gone:
        home_doubt.source_lost(h, images=message.images)
    else:
        h.become(HomeState.UNDOING)


def ready_late(h: HomeCore) -> None:
    """FREEZING: roll back when READY is late, unless the source is gone and only the destination has the job."""
    if not h.source_gone:
        h.fail("the destination did not become ready in time", "check that node and the network, then try again")
        h.become(HomeState.UNDOING)


def undone(h: HomeCore, sender: NodeId, message: Undone) -> None:
    """Finish a rollback: the source runs the job again, under the epoch that follows the move's."""
    if h.reason == STREAM_CUT and message.reason not in ("", ABORTED):
        h.reason = ""  # the source cut it, and the destination's report has overtaken the cause
    h.fail(message.reason or "taken back", message.hint, message.code)
    _back(h)


def discarded(h: HomeCore, sender: NodeId, message: Discarded) -> None:
    """COMMITTED, UNSURE: DISCARDED shows that the source resumed; finish the rollback and probe the source."""
    h.fail("rolled back by the source")
    h.source_gone = True
    _back(h)


def _back(h: HomeCore) -> None:
    move = h.move
    book = replace(h.book, owner=move.source, epoch=move.epoch.undone, move=None)
    h.note(book.with_leftover(move.epoch, move.dest, Duty.DISCARD))
    _settled(h, move, ok=False)


def _settled(h: HomeCore, move: Move, ok: bool) -> None:
    book = h.book
    was_doubt = h.state in (HomeState.DOUBT1, HomeState.DOUBT2)
    if was_doubt or (h.dest_gone if ok else h.source_gone):
        h.asking_runner = True
    h.become(HomeState.IDLE)
    if was_doubt:
        home_doubt.over(h, move)
    h.emit(RunnerIs(h.job, book.owner, book.epoch, book.out_floor))
    _close_request(h, move.epoch, ok, "" if ok else h.reason, "" if ok else h.hint)


def unsure_no_copy(h: HomeCore, sender: NodeId, message: NoCopy) -> None:
    """UNSURE: roll back after the destination rebooted.  No GO was sent, so the job never ran there."""
    if sender == h.move.dest and message.session == h.move.session:
        h.fail("the destination was rebooted")
        h.become(HomeState.UNDOING)


# ---- committed


def resumed(h: HomeCore, sender: NodeId, message: Resumed) -> None:
    """COMMITTED: finish the move, because the destination runs the job."""
    _won(h, retired=False)


def retired(h: HomeCore, sender: NodeId, message: Retired) -> None:
    """COMMITTED: finish the move.  The source deleted its copy, which proves that the destination ran the job."""
    _won(h, retired=True)


def _won(h: HomeCore, retired: bool) -> None:
    move = h.move
    book = h.with_move(None)
    h.note(book if retired else book.with_leftover(move.epoch, move.source, Duty.RETIRE))
    _settled(h, move, ok=True)


def voided_late(h: HomeCore, sender: NodeId, message: Voided) -> None:
    """COMMITTED: roll back, because the destination voided the move before it acted on GO."""
    home_doubt.given_back(
        h, message.reason or "the destination rolled the move back", message.hint, message.code, images=message.images
    )


def grant_late(h: HomeCore) -> None:
    """COMMITTED: mark the silent destination as unreachable, so that the source tries to reach it."""
    h.unreachable = True
