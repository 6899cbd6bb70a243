"""A home believes only its synced journal, and hears only the nodes of the open move."""

import pytest

from omcore.errors import LocalProtocolError
from omcore.handoff import Home, HomeState
from omcore.handoff import inputs as i
from omcore.handoff import messages as m
from omcore.handoff import outputs as o
from omcore.handoff.home_move import can_cancel
from omcore.handoff.home_state import Sync
from omcore.handoff.journal import SLOT_BYTES, decode_file, decode_slot, encode_slot
from omcore.handoff.records import AHEAD, FIRST, LEFTOVERS_MOST, Duty, End, Epoch, How, Leftover, first_journal
from omcore.types import JobId, NodeId, replace
from tests.handoff.stages import LATER, MOVE, OTHER_SESSION, Stage, got, in_doubt, move_until, unmoved
from tests.support.handoffkit import JOB, TOKEN, D, H, S

EXIT = End(How.EXITED, 0)
JOURNAL = first_journal(JOB, S, TOKEN)


def opened(journal, ok=True):
    home = Home(JOB, H)
    home.handle(i.Opened(journal), 0.0)
    return home, home.handle(i.JournalSynced(home.sequence, ok), 0.0)


def closed():
    stage = Stage()
    stage.tell(S, i.JobExited(FIRST, EXIT))
    stage.run()
    return stage.home


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (got(D, m.Ready, job=JobId("2" * 32)), "another job"),
        (got(D, m.Ready, epoch=Epoch(0, AHEAD + 4)), "an invalid epoch"),
        (got(D, m.Ready, epoch=LATER), "not the dest of this move, or another session"),
        (got(D, m.Ready, session=OTHER_SESSION), "not the dest of this move, or another session"),
        (got(S, m.Ready), "not the dest of this move, or another session"),
        (got(D, m.Undone), "not the source of this move, or another session"),
        (got(D, m.Ended, epoch=FIRST, end=EXIT), "not the owner under its epoch"),
    ],
)
def test_only_the_right_node_under_the_right_epoch_decides_a_move(event, reason):
    (dropped,) = unmoved(move_until(m.Ready).home, event)
    assert dropped.reason == reason


def test_a_destination_without_a_session_is_not_believed():
    assert unmoved(move_until(m.Prepared).home, got(D, m.Prepared, session=None, address="there", key=b"k")) == []


def test_the_result_of_another_sync_commits_nothing():
    stage = move_until(Sync.COMMIT)
    assert unmoved(stage.home, i.JournalSynced(stage.home.sequence - 1, ok=True)) == []
    stage.finish_sync()
    assert stage.runs_at(D, 2)


def test_a_journal_that_could_not_be_synced_is_not_believed_until_it_is():
    home, outputs = opened(JOURNAL.with_leftover(MOVE, D, Duty.DISCARD), ok=False)
    assert [type(output) for output in outputs] == [o.DiskBad]
    assert unmoved(home, got(D, m.Clean)) == []
    (write,) = home.tick(home.deadline)
    assert o.RunnerIs(JOB, S, FIRST, JOURNAL.out_floor) in home.handle(i.JournalSynced(write.sequence, ok=True), 5.0)


def test_a_journal_with_an_end_opens_closed():
    home, outputs = opened(replace(JOURNAL, end=EXIT))
    assert (home.state, outputs) == (HomeState.CLOSED, [o.ReportEnd(JOB, EXIT)])


LEFTOVERS = tuple(Leftover(MOVE, NodeId(f"n{n}"), Duty.DISCARD) for n in range(LEFTOVERS_MOST))


@pytest.mark.parametrize(
    ("make", "to", "words"),
    [
        (closed, D, "the job has ended"),
        (lambda: move_until(fail=["sync"]).home, D, "journal cannot be written: EIO"),
        (lambda: in_doubt().home, H, "must be resolved first"),
        (lambda: opened(replace(JOURNAL, leftovers=LEFTOVERS))[0], D, "too many nodes"),
        (lambda: Stage().home, S, "it is there already"),
    ],
)
def test_a_move_is_refused_before_it_gets_a_number(make, to, words):
    *_, result = unmoved(make(), i.MoveRequested(to))
    assert (result.ok, result.epoch) == (False, None)
    assert words in result.reason


@pytest.mark.parametrize("sync", [Sync.BEGIN, Sync.FREEZE])
def test_a_disk_that_fails_before_the_freeze_leaves_the_job_alone(sync):
    stage = move_until(sync)
    stage.finish_sync(ok=False)
    assert stage.runs_at(S, 1)
    assert (stage.ended.reason, stage.all(o.StartDump)) == ("EIO", [])


@pytest.mark.parametrize(
    ("stuck", "works"),
    [(Sync.BEGIN, True), (m.Prepared, True), (Sync.FREEZE, True), (m.Ready, True), (Sync.COMMIT, False), (m.Go, False)],
)
def test_a_cancel_works_exactly_when_that_was_promised(stuck, works):
    stage = move_until(stuck)
    assert can_cancel(stage.home) is works
    stage.tell_home(i.CancelRequested())
    stage.stuck.clear()
    stage.finish_sync()
    stage.wait(2)
    assert stage.ended.ok is not works


@pytest.mark.parametrize("event", [i.Decision("drop"), i.Attested(S), i.AllOutputDelivered()])
def test_nothing_is_written_over_a_sync_that_has_not_returned(event):
    stage = Stage(o.AwaitOutput, Sync.BEGIN)
    stage.tell(S, i.JobExited(FIRST, EXIT))
    stage.run()
    stage.move()
    assert unmoved(stage.home, event) == []


def test_an_end_is_not_written_if_the_job_has_moved_on_since():
    stage = Stage(o.AwaitOutput)
    stage.tell_home(got(S, m.Ended, epoch=FIRST, end=EXIT))
    stage.move()
    stage.tell_home(i.AllOutputDelivered())
    assert stage.runs_at(D, 2)
    assert stage.home.book.end is None


@pytest.mark.parametrize("presumed_lost", [False, True])
def test_an_end_is_acknowledged_only_when_it_is_on_disk(presumed_lost):
    stage = Stage()
    if presumed_lost:
        stage.tell_home(i.Attested(S))
    stage.stuck = {Sync.END, m.Probe}
    stage.tell(S, i.JobExited(FIRST, EXIT))
    stage.run()
    stage.finish_sync(ok=False)
    assert "h>s EndedAck" not in stage.said
    stage.stuck.clear()
    stage.wait(1)
    assert stage.all(o.ReportEnd)[-1].end.how is How.EXITED
    assert "h>s EndedAck" in stage.said


@pytest.mark.parametrize("kind", [1, 2])
def test_a_job_in_doubt_is_closed_when_its_last_copy_was_dropped(kind):
    stage = in_doubt(kind)
    stage.tell_home(i.Decision("drop"))
    stage.run()
    assert stage.home.book.end.how is How.DROPPED
    assert stage.all(o.DeleteImages) == [o.DeleteImages(JOB, MOVE)]


def test_a_sealed_source_is_told_to_wait_while_the_grant_is_on_its_way():
    (sent,) = unmoved(move_until(m.Go).home, got(S, m.Status, state="sealed"))
    assert (sent.to, type(sent.message)) == (S, m.StatusAck)


def test_a_home_tells_the_one_that_it_replaced():
    home, _ = opened(replace(JOURNAL, generation=1, epoch=Epoch(1, 1), before=(D,)))
    (sent,) = unmoved(home, got(D, m.Probe))
    assert (sent.to, type(sent.message), sent.message.token) == (D, m.Superseded, TOKEN)
    assert unmoved(home, got(S, m.Probe)) == [o.Dropped(S, "probe", "an authority of a lower generation")]


def test_a_mistake_of_the_driver_raises():
    with pytest.raises(LocalProtocolError, match="Opened must come first"):
        Home(JOB, H).handle(i.MoveRequested(D), 0.0)
    with pytest.raises(LocalProtocolError, match="no open move"):
        _ = Stage().home.move


def test_a_journal_is_not_read_if_a_newer_format_is_in_its_other_slot():
    known = encode_slot(1, b"obsolete")
    assert decode_file(known + bytes(SLOT_BYTES)) == (0, 1, b"obsolete")
    assert decode_file(known + b"omJ2".ljust(SLOT_BYTES, b"\0")) is None


@pytest.mark.parametrize("slot", [b"omJ1", b"omJ0" + encode_slot(1, b"whole")[4:]], ids=["cut", "another magic"])
def test_what_is_no_slot_is_not_read(slot):
    assert decode_slot(slot) is None


def test_a_job_that_exits_before_home_hears_of_its_resumption_has_moved():
    stage = move_until(m.Resumed, m.Retired)
    assert stage.home_is(HomeState.COMMITTED)
    stage.tell(D, i.JobExited(MOVE, EXIT))
    stage.wait(10)
    assert [one.ok for one in stage.all(o.MoveEnded)] == [True]
    assert [one.end for one in stage.all(o.ReportEnd)] == [EXIT]
