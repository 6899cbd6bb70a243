"""The sequences of the protocol, step by step, on the real machines with a network that does what the test says."""

from __future__ import annotations

from typing import Any

import pytest

from omcore.errors import LocalProtocolError
from omcore.handoff import Home, HomeState, Participant
from omcore.handoff.inputs import (
    Attested,
    CancelRequested,
    CheckRunner,
    CopyDied,
    Decision,
    DumpDone,
    EngineRestarted,
    Facts,
    HomeClaimed,
    JobExited,
    MoveRequested,
    NotParked,
    Opened,
    Received,
    RestoreDone,
    ResumeDone,
    ShipDone,
    TakeOver,
)  # fmt: skip
from omcore.handoff.journal import PAYLOAD_LIMIT
from omcore.handoff.messages import (
    TO_HOME,
    TO_PARTICIPANT,
    Abort,
    Clean,
    Freeze,
    Go,
    Prepare,
    Probe,
    Resumed,
    Superseded,
    Undone,
    Voided,
)  # fmt: skip
from omcore.handoff.outputs import (
    BecomeHome,
    ClaimHome,
    DiskBad,
    Doubt,
    Dropped,
    KillPod,
    MoveEnded,
    Output,
    ReportEnd,
    Resume,
    Send,
    StartRestore,
)  # fmt: skip
from omcore.handoff.records import (
    LEFTOVERS_MOST,
    CopyState,
    Duty,
    End,
    Epoch,
    Fate,
    How,
    Move,
    Phase,
    Tombstone,
    first_record,
)  # fmt: skip
from omcore.handoff.takeover import heir_journal, may_take
from omcore.protocol.codec import pack
from omcore.types import NodeId, replace
from tests.support.handoffkit import JOB, TOKEN, D, H, Room, S


def test_the_happy_path() -> None:
    room = Room()
    room.move()
    assert room.runs_at(D, 2)
    assert room.ended.ok
    assert room.ended.ticket == "T"
    assert room.parts[S].state is CopyState.GONE
    assert room.home.book.leftovers == ()
    assert [s for s in room.said if "Status" not in s and "Clean" not in s] == [
        "h>d Prepare", "d>h Prepared", "h>s Freeze", "d>h Ready", "h>d Go", "d>h Resumed", "d>s Resumed", "h>s Resumed",
        "s>h Retired", "s>h Retired",
    ]  # fmt: skip
    assert room.home.deadline is None


@pytest.mark.parametrize(
    ("what", "words"),
    [("prepare", "no room"), ("dump", "io_uring"), ("ship", "tmpfs is full"), ("restore", "ran out of memory")],
)
def test_a_failure_before_the_commit_leaves_the_job_at_the_source(what: str, words: str) -> None:
    room = Room(what)
    room.move()
    assert room.runs_at(S, 1 if what == "prepare" else 3)
    assert not room.ended.ok
    assert words in room.ended.reason
    if what == "dump":
        assert room.ended.hint == "run it without"
    assert room.parts[D].state is CopyState.GONE
    assert room.home.book.leftovers == ()


def test_a_failed_sync_of_the_commit_takes_the_job_back() -> None:
    room = Room("sync")
    room.move()
    assert room.runs_at(S, 3)
    assert any(isinstance(o, DiskBad) for o in room.seen)
    assert "h>d Go" not in room.said
    room.move()
    assert "EIO" in room.ended.reason


@pytest.mark.parametrize("prefetch_s", [0.0, 4.0])
def test_a_destination_that_does_not_answer_is_given_up(prefetch_s) -> None:
    room = Room()
    room.cut = {(H, D)}
    room.move(prefetch_s=prefetch_s)
    room.wait(9.9 + prefetch_s)
    assert room.home_is(HomeState.PREPARING)
    room.wait(0.2)
    assert room.home_is(HomeState.IDLE)
    assert "did not answer" in room.ended.reason
    room.cut = set()
    room.wait(10.0)
    assert room.runs_at(S, 1)
    assert room.home.book.leftovers == ()


def test_cancel_works_before_the_commit_and_not_after() -> None:
    room = Room()
    room.tell_home(MoveRequested(D))
    room.tell_home(CancelRequested())
    room.run()
    assert room.runs_at(S, 1)
    room = Room()
    room.cut = {(H, D)}
    room.move()
    room.tell_home(CancelRequested())
    assert room.ended.reason == "cancelled"


def test_source_and_dest_take_it_back_without_home() -> None:
    room = Room()
    room.tell_home(MoveRequested(D))
    while "d>h Ready" not in room.said:
        room.deliver()
    room.mail.clear()
    room.cut = {(S, H), (H, S), (D, H), (H, D)}
    room.wait(12.0)
    assert room.parts[S].state is CopyState.RUNNING
    assert room.parts[D].state is CopyState.GONE
    room.cut = set()
    room.wait(12.0)
    assert room.runs_at(S, 3)


def test_images_that_home_cannot_park_bring_the_job_back() -> None:
    room = Room()
    room.tell_home(MoveRequested(D, ticket="T"))
    while "d>h Ready" not in room.said:
        room.deliver()
    room.mail.clear()
    room.tell(S, NotParked(Epoch(0, 4), "another move"))
    assert "s>d Reclaim" not in room.said
    room.tell(S, NotParked(Epoch(0, 2), "its disk is full"))
    assert "s>d Reclaim" in room.said
    room.run()
    assert room.runs_at(S, 3)
    assert (room.ended.ok, room.ended.reason) == (False, "its disk is full")


def test_a_restore_may_take_its_time_while_home_answers() -> None:
    room = Room()
    room.tell_home(MoveRequested(D, ticket="T", forecast_s=30.0))
    while "d>h Ready" not in room.said:
        room.deliver()
    room.mail.clear()
    room.cut = {(D, H), (D, S)}  # as if the dest were not ready yet
    room.wait(80.0)
    assert "s>d Reclaim" not in room.said  # not even where questions and answers are late
    room.cut = set()
    room.wait(6.0)
    assert room.runs_at(D, 2)


def _slow_restore(room: Room, seconds: float, max_freeze_s: float | None = None) -> None:
    """The dest is not ready for so long; home and source hear each other."""
    real = room.work

    def work(node: NodeId, output: Output) -> None:
        if not isinstance(output, StartRestore):
            real(node, output)

    room.work = work  # type: ignore[method-assign]
    room.tell_home(MoveRequested(D, ticket="T", max_freeze_s=max_freeze_s))
    room.run()
    room.wait(seconds)


def test_a_job_that_stands_still_for_too_long_comes_back_and_nobody_is_called_silent() -> None:
    room = Room()
    _slow_restore(room, 12.0)
    assert room.runs_at(S, 3)
    assert room.ended.reason == "the freeze took longer than allowed"


@pytest.mark.parametrize(("patience", "given_back"), [(1.0, True), (4.0, False)])
def test_home_is_silent_later_where_a_machine_is_slow(patience: float, given_back: bool) -> None:
    room = Room()
    for machine in (room.home, *room.parts.values()):
        machine.patience = patience
    _slow_restore(room, 0.0)
    room.cut = {(H, S), (S, H)}
    room.wait(8.0)
    assert ("s>d Reclaim" in room.said) is given_back


def test_a_slow_machine_may_keep_a_job_standing_for_longer() -> None:
    room = Room()
    for machine in (room.home, *room.parts.values()):
        machine.patience = 4.0
    _slow_restore(room, 12.0)
    assert room.home_is(HomeState.FREEZING)
    assert "s>d Reclaim" not in room.said


def test_who_asks_for_a_move_may_allow_a_longer_freeze() -> None:
    room = Room()
    _slow_restore(room, 29.0, max_freeze_s=30.0)
    assert room.home_is(HomeState.FREEZING)
    assert "s>d Reclaim" not in room.said
    room.wait(3.0)
    assert room.runs_at(S, 3)


def test_who_allows_a_long_freeze_waits_as_long_for_a_slow_destination() -> None:
    room = Room()
    room.cut = {(H, D)}
    room.tell_home(MoveRequested(D, ticket="T", max_freeze_s=30.0))
    room.run()
    room.wait(25.0)
    room.cut = set()
    room.wait(5.0)
    assert room.runs_at(D, 2)


def test_a_lost_message_is_said_again() -> None:
    room = Room()
    room.cut = {(H, D)}
    room.tell_home(MoveRequested(D))
    room.cut = set()
    room.run()
    assert room.home_is(HomeState.PREPARING)
    room.wait(1.0)
    assert room.runs_at(D, 2)


def _committed_but_unheard(room: Room) -> None:
    room.cut = {(D, S), (S, D)}
    room.tell_home(MoveRequested(D))
    deliver = room.do

    def stop_at_go(node: NodeId, outputs: list[Output]) -> None:
        if any(isinstance(o, Send) and isinstance(o.message, Go) for o in outputs):
            room.cut = {(H, D), (D, H), (S, D), (D, S)}
        deliver(node, outputs)

    room.do = stop_at_go  # type: ignore[method-assign]  # the network is cut in the very moment of GO
    room.run()
    room.do = deliver  # type: ignore[method-assign]
    assert room.home_is(HomeState.COMMITTED)


def test_a_destination_that_reboots_after_the_commit_is_a_doubt_that_a_person_settles() -> None:
    room = Room()
    _committed_but_unheard(room)
    room.wait(30.0)
    assert room.home_is(HomeState.COMMITTED)
    assert room.parts[S].state is CopyState.SEALED
    room.reboot(D)
    room.cut = set()
    room.wait(12.0)
    doubt = [o for o in room.seen if isinstance(o, Doubt)][-1]
    assert (doubt.kind, doubt.choices) == (1, ("rerun", "drop"))
    room.tell_home(Decision("rerun"))
    room.run()
    assert room.runs_at(S, 3)
    assert room.home.book.out_floor == (0, 3)


def test_a_doubt_can_be_dropped() -> None:
    room = Room()
    _committed_but_unheard(room)
    room.reboot(D)
    room.cut = set()
    room.wait(12.0)
    room.tell_home(Decision("drop"))
    room.run()
    assert room.home_is(HomeState.CLOSED)
    assert [o.end.how for o in room.seen if isinstance(o, ReportEnd)] == [How.DROPPED]
    assert room.parts[S].state is CopyState.GONE


@pytest.mark.parametrize("late", [False, True])
def test_nobody_is_asked_about_a_streamed_job_whose_both_copies_are_gone(late: bool) -> None:
    room = Room(streamed=True)
    _committed_but_unheard(room)
    room.reboot(D)
    room.cut = set()
    if late:
        room.wait(12.0)
        assert room.home_is(HomeState.DOUBT1)
    room.tell(S, CopyDied(Epoch(0, 1)))
    room.wait(12.0)
    assert room.home_is(HomeState.CLOSED)
    assert [(o.end.how, o.end.status) for o in room.seen if isinstance(o, ReportEnd)] == [(How.KILLED, -9)]
    assert [o.kind for o in room.seen if isinstance(o, Doubt)] == ([1, 0] if late else [0])


def test_the_end_is_acknowledged_once_it_is_durable() -> None:
    room = Room()
    room.move()
    room.tell(D, JobExited(Epoch(0, 2), End(How.EXITED, 7)))
    room.run()
    assert room.home_is(HomeState.CLOSED)
    assert [o.end.status for o in room.seen if isinstance(o, ReportEnd)] == [7]
    assert room.parts[D].state is CopyState.GONE


def test_a_rebooted_owner_means_a_lost_job() -> None:
    room = Room()
    room.reboot(S)
    room.tell_home(CheckRunner())
    room.run()
    assert room.home.book.end is not None
    assert room.home.book.end.how is How.LOST


def unheard(room: Room) -> None:
    """The owner's node is cut off, but for what it says into the dark."""
    room.cut = {(H, S), (S, H)}


def test_a_job_given_up_while_its_owner_was_away_is_ended_when_that_is_back() -> None:
    room = Room()
    unheard(room)
    room.tell_home(Decision("drop"))
    room.run()
    assert room.home_is(HomeState.CLOSED)
    assert [(o.end.how, o.end.attested) for o in room.seen if isinstance(o, ReportEnd)] == [(How.DROPPED, True)]
    assert room.parts[S].state is CopyState.RUNNING
    room.cut = set()
    room.wait(12.0)
    assert any(isinstance(o, KillPod) and o.pod == Epoch(0, 1) for o in room.seen)
    assert room.parts[S].state is CopyState.GONE
    assert room.home.book.end is not None
    assert (room.home.book.end.how, room.home.book.end.attested) == (How.DROPPED, False)
    assert room.home.deadline is None  # nobody is asked for it any more


@pytest.mark.parametrize("given_up", [False, True])
def test_a_job_lost_by_a_word_runs_on_unless_it_was_given_up_then(given_up: bool) -> None:
    room = Room()
    unheard(room)
    room.tell_home(Attested(S))
    if given_up:
        room.tell_home(Decision("drop"))
    room.run()
    room.cut = set()
    room.wait(12.0)
    assert [o.end.how for o in room.seen if isinstance(o, ReportEnd)] == [How.LOST, How.DROPPED][: 1 + given_up]
    assert room.parts[S].state is (CopyState.GONE if given_up else CopyState.RUNNING)
    assert room.home_is(HomeState.CLOSED if given_up else HomeState.IDLE)


def test_a_node_that_was_rebooted_has_nothing_left_of_what_was_given_up() -> None:
    room = Room()
    unheard(room)
    room.tell_home(Decision("drop"))
    room.run()
    room.cut = set()
    room.reboot(S)
    room.wait(12.0)
    assert room.home.deadline is None


def test_a_restarted_home_asks_and_believes_the_owner() -> None:
    room = Room()
    room.move()
    journal = room.home.book
    room.home = Home(JOB, H, sequence=9)
    room.tell_home(Opened(journal))
    room.run()
    assert room.runs_at(D, 2)
    assert room.home.deadline is None


def test_strangers_are_dropped_and_counted() -> None:
    room = Room()
    m = Epoch(0, 2)
    freeze = Freeze(job=JOB, epoch=m, session=b"s" * 16, dest=D, address="a", key=b"k")
    for message in (freeze, Abort(job=JOB, epoch=m, dest=D), Resumed(job=JOB, epoch=m), Undone(job=JOB, epoch=m)):
        outputs = room.parts[S].handle(Received(D, message), 0.0)
        assert [type(o) for o in outputs] == [Dropped]
    assert room.parts[S].state is CopyState.RUNNING


def test_a_wrong_session_is_never_a_voided() -> None:
    room = Room()
    _committed_but_unheard(room)
    wrong = Voided(job=JOB, epoch=Epoch(0, 2), session=b"x" * 16, images=True)
    room.tell(S, Received(D, wrong))
    room.tell_home(Received(D, wrong))
    assert room.parts[S].state is CopyState.SEALED
    assert room.home_is(HomeState.COMMITTED)


def test_an_abort_that_overtakes_its_freeze_leaves_a_trace() -> None:
    room = Room()
    m, session = Epoch(0, 2), b"s" * 16
    room.tell(S, Received(H, Abort(job=JOB, epoch=m, session=session, dest=D)))
    room.tell(S, Received(H, Freeze(job=JOB, epoch=m, session=session, dest=D, address="a", key=b"k")))
    assert room.parts[S].state is CopyState.RUNNING
    assert room.said == ["s>h Undone", "s>d Undone", "s>h Undone"]


@pytest.mark.parametrize("dumped", [True, False])
def test_a_frozen_copy_that_is_killed_is_rebuilt_if_it_was_dumped(dumped: bool) -> None:
    part, m = Participant(JOB, S), Epoch(0, 2)
    record = first_record(JOB, H, TOKEN)
    part.handle(EngineRestarted(record, Facts(pod=record.pod)), 0.0)
    part.handle(Received(H, Freeze(job=JOB, epoch=m, session=b"s" * 16, dest=D, address="a", key=b"k")), 0.0)
    if dumped:
        part.handle(DumpDone(m), 0.0)
    outputs = part.handle(CopyDied(record.pod), 0.0)
    if not dumped:
        assert part.state is CopyState.ENDED
        return
    assert StartRestore(JOB, m.undone, m) in outputs
    assert Resume(JOB, m.undone) in part.handle(RestoreDone(m.undone), 0.0)
    outputs = part.handle(ResumeDone(m.undone), 0.0)
    assert [one.to for one in outputs if isinstance(one, Send) and isinstance(one.message, Undone)] == [H, D]
    assert part.held.resumed


@pytest.mark.parametrize("untouched", [True, False])
def test_an_undone_copy_that_was_dead_before_it_was_let_go_is_rebuilt(untouched: bool) -> None:
    part, m = Participant(JOB, S), Epoch(0, 2)
    record = first_record(JOB, H, TOKEN)
    part.handle(EngineRestarted(record, Facts(pod=record.pod)), 0.0)
    part.handle(Received(H, Freeze(job=JOB, epoch=m, session=b"s" * 16, dest=D, address="a", key=b"k")), 0.0)
    part.handle(DumpDone(m), 0.0)
    part.handle(ShipDone(m), 0.0)
    part.handle(Received(H, Abort(job=JOB, epoch=m, session=b"s" * 16, dest=D)), 0.0)
    outputs = part.handle(CopyDied(record.pod, untouched=untouched), 0.0)
    if untouched:
        assert StartRestore(JOB, m.undone, m) in outputs
        assert part.handle(CopyDied(record.pod), 0.0) == []  # its burial
        assert Resume(JOB, m.undone) in part.handle(RestoreDone(m.undone), 0.0)
    else:
        assert part.state is CopyState.ENDED  # something of it may have run


def test_a_late_invitation_is_refused() -> None:
    room = Room("restore")
    room.move()
    late = Prepare(job=JOB, epoch=Epoch(0, 2), source=S, token=TOKEN)
    room.tell(D, Received(H, late, b"f" * 16))
    assert room.parts[D].state is CopyState.GONE


@pytest.mark.parametrize("epoch", [(0, 1 << 21), (1 << 21, 2), (0, -2), (-1, 2), (1, 1 << 21)])
def test_an_epoch_that_cannot_be_changes_nothing(epoch: tuple[int, int]) -> None:
    room = Room()
    far, session = Epoch(*epoch), b"s" * 16
    room.tell(S, Received(H, Abort(job=JOB, epoch=far, session=session, dest=D)))
    room.tell(S, Received(H, Freeze(job=JOB, epoch=far, session=session, dest=D, address="a", key=b"k")))
    room.tell(D, Received(H, Prepare(job=JOB, epoch=far, source=S, token=TOKEN), b"f" * 16))
    room.tell_home(Received(D, Superseded(job=JOB, epoch=far, authority=D, token=TOKEN)))
    dropped = [o for o in room.seen if isinstance(o, Dropped)]
    assert [o.reason for o in dropped] == ["an invalid epoch"] * 4
    assert room.said == []
    room.move()
    assert room.runs_at(D, 2)


@pytest.mark.parametrize("more", [{"rss_bytes": -1}, {"rss_bytes": 1 << 60}, {"token": b"short"}])
def test_an_invitation_with_figures_that_cannot_be_is_dropped(more: dict[str, Any]) -> None:
    room = Room()
    invitation = Prepare(job=JOB, epoch=Epoch(0, 2), source=S, token=TOKEN)
    room.tell(D, Received(H, replace(invitation, **more), b"f" * 16))
    assert room.parts[D].record is None
    assert [o.kind for o in room.seen if isinstance(o, Dropped)] == ["prepare"]


def test_the_grant_of_a_node_that_is_not_the_authority_is_dropped() -> None:
    """Attack case 14, a forged commit: the restored copy goes on only at the word of the home in its record."""
    room = Room()
    room.tell_home(MoveRequested(D))
    while room.parts[D].state is not CopyState.READY:
        room.deliver()
    session = room.parts[D].held.session
    for sender in (S, D, NodeId("x")):
        room.tell(D, Received(sender, Go(job=JOB, epoch=Epoch(0, 2), session=session)))
    room.tell(D, Received(H, Go(job=JOB, epoch=Epoch(0, 2), session=b"x" * 16)))  # of another invitation
    room.tell(D, Received(H, Go(job=JOB, epoch=Epoch(0, 4), session=session)))
    assert room.parts[D].state is CopyState.READY
    assert not [o for o in room.seen if isinstance(o, Resume)]


def test_a_past_epoch_changes_nothing() -> None:
    """Attack case 15: all that belonged to a move that is over, said once more by those who said it."""
    room = Room()
    room.move()
    old = [o for o in room.seen if isinstance(o, Send)]
    before = (room.home.book, {n: p.record for n, p in room.parts.items()})
    first = len(room.seen)
    for sender in (H, S, D):
        for one in old:
            if one.to == H and isinstance(one.message, TO_HOME):
                room.tell_home(Received(sender, one.message))
            if isinstance(one.message, TO_PARTICIPANT):
                room.tell(one.to, Received(sender, one.message, b"g" * 16))
    assert (room.home.book, {n: p.record for n, p in room.parts.items()}) == before
    assert {type(o) for o in room.seen[first:]} <= {Send, Dropped}
    assert room.runs_at(D, 2)


def test_only_the_token_supersedes_a_journal() -> None:
    room = Room()
    room.tell_home(Received(D, Superseded(job=JOB, epoch=Epoch(1, 0), authority=D, token=b"guess")))
    assert room.home_is(HomeState.IDLE)
    room.tell_home(Received(D, Superseded(job=JOB, epoch=Epoch(1, 0), authority=D, token=TOKEN)))
    assert room.home_is(HomeState.CLOSED)


def taken_over() -> Room:
    """The guest at S has made its node the home."""
    room = Room()
    room.tell(S, TakeOver())
    (claim,) = [output for output in room.seen if isinstance(output, ClaimHome)]
    assert claim.journal.epoch == Epoch(1, 1)
    room.tell(S, HomeClaimed(True))
    assert isinstance(room.seen[-1], BecomeHome)
    return room


def test_nobody_is_heard_between_the_claim_and_the_record() -> None:
    room = Room()
    room.tell(S, TakeOver())
    freeze = Freeze(job=JOB, epoch=Epoch(0, 2), session=b"s" * 16, dest=D, address="", key=b"")
    room.tell(S, Received(H, freeze))
    assert room.parts[S].state is CopyState.RUNNING
    room.tell(S, HomeClaimed(False, "EIO"))  # it may be on the disk all the same
    room.tell(S, Received(H, freeze))
    assert room.parts[S].state is CopyState.RUNNING
    room.tell(S, HomeClaimed(True))
    assert room.parts[S].held.authority == S


def test_a_claim_of_which_nothing_was_written_changes_nothing() -> None:
    room = Room()
    room.tell(S, TakeOver())
    room.tell(S, HomeClaimed(False, "ENOSPC", nothing=True))
    freeze = Freeze(job=JOB, epoch=Epoch(0, 2), session=b"s" * 16, dest=D, address="", key=b"")
    room.tell(S, Received(H, freeze))
    assert room.parts[S].state is CopyState.SEALED


def test_only_who_ruled_before_is_told_the_token() -> None:
    room = taken_over()
    question = Probe(job=JOB, epoch=Epoch(0, 1))
    for asker, answers in ((D, []), (H, [H])):
        room.seen.clear()
        room.tell(S, Received(asker, question))
        assert [one.to for one in room.seen if isinstance(one, Send)] == answers


def test_the_old_home_closes_and_says_so() -> None:
    room = taken_over()
    said = Superseded(job=JOB, epoch=Epoch(1, 0), authority=S, token=TOKEN)
    room.tell_home(Received(S, said))
    assert room.home_is(HomeState.CLOSED)
    assert room.home.book.owner == S
    room.tell_home(Received(S, said))
    assert Send(S, Clean(job=JOB, epoch=Epoch(1, 0))) in room.seen


def test_an_invitation_by_the_new_home_closes_the_old_one() -> None:
    room = taken_over()
    room.tell_home(Received(S, Prepare(job=JOB, epoch=Epoch(1, 2), source=S, token=b"guess" * 4)))
    assert room.home_is(HomeState.IDLE)
    room.tell_home(Received(S, Prepare(job=JOB, epoch=Epoch(1, 2), source=S, token=TOKEN)))
    assert room.home_is(HomeState.CLOSED)


@pytest.mark.parametrize("state", [CopyState.FROZEN, CopyState.SEALED])
def test_what_is_on_its_way_is_not_taken_over(state: CopyState) -> None:
    record = replace(first_record(JOB, H, TOKEN), state=state, move=Epoch(0, 2), peer=D, session=b"s" * 16)
    assert not may_take(record, S)
    assert not may_take(replace(first_record(JOB, H, TOKEN), resumed=False), S)
    assert not may_take(first_record(JOB, S, TOKEN), S)
    assert may_take(first_record(JOB, H, TOKEN), S)


def test_a_sealed_copy_does_not_go_for_a_strangers_invitation() -> None:
    part = Participant(JOB, S)
    record = replace(first_record(JOB, H, TOKEN), state=CopyState.SEALED, move=Epoch(0, 2), peer=D, session=b"s" * 16)
    part.handle(EngineRestarted(record, Facts(pod=record.pod)), 0.0)
    stranger = Prepare(job=JOB, epoch=Epoch(0, 4), source=D, token=b"g" * 16)
    part.handle(Received(D, stranger, b"f" * 16), 0.0)
    part.handle(Received(D, replace(stranger, epoch=Epoch(1, 4)), b"f" * 16), 0.0)
    assert part.state.value == "sealed"
    part.handle(Received(H, replace(stranger, token=TOKEN), b"f" * 16), 0.0)
    assert part.state.value == "invited"


def test_a_journal_of_an_heir_fits_its_slot() -> None:
    nodes = [NodeId(f"{n:064x}") for n in range(20)]
    stones = tuple(Tombstone(Epoch(0, 2 * n), Fate.WON, nodes[n], b"s" * 16) for n in range(8))
    record = replace(first_record(JOB, nodes[18], TOKEN), tombstones=stones, before=tuple(nodes[12:15]))
    journal = heir_journal(record, nodes[19])
    assert {left.node for left in journal.leftovers if left.duty is Duty.DEPOSE} == {nodes[13], nodes[14], nodes[18]}
    assert len(journal.leftovers) < LEFTOVERS_MOST
    move = Move(Epoch(1, 2), nodes[0], nodes[1], b"s" * 16, Phase.COMMITTED)
    full = replace(
        journal, move=move, leftovers=(*journal.leftovers, journal.leftovers[0]), end=End(How.LOST, text="x" * 400)
    )
    assert len(pack(full)) <= PAYLOAD_LIMIT


def test_the_latest_request_waits_in_the_one_slot() -> None:
    room = Room()
    room.tell_home(MoveRequested(D, ticket="1"))
    room.tell_home(MoveRequested(S, ticket="2"))
    room.tell_home(MoveRequested(H, ticket="3"))
    room.run()
    assert [o.ticket for o in room.seen if isinstance(o, MoveEnded)] == ["2", "1", "3"]
    assert room.runs_at(H, 4)


def test_an_input_of_the_other_machine_is_our_own_bug() -> None:
    with pytest.raises(LocalProtocolError):
        Participant(JOB, S).handle(CancelRequested(), 0.0)
    with pytest.raises(LocalProtocolError):
        Home(JOB, H).handle(DumpDone(Epoch(0, 2)), 0.0)
