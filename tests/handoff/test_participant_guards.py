"""A source and a destination act only on what is about their own move, pod and session."""

import pytest

from omcore.errors import LocalProtocolError
from omcore.handoff import Participant
from omcore.handoff import inputs as i
from omcore.handoff import messages as m
from omcore.handoff import outputs as o
from omcore.handoff.records import AHEAD, FIRST, MOST_RSS_BYTES, CopyState, End, Epoch, Fate, How, first_record
from omcore.types import JobId, NodeId, replace
from tests.handoff.stages import LATER, MOVE, OTHER_SESSION, SESSION, Stage, got, message, move_until, unmoved
from tests.support.handoffkit import JOB, TOKEN, D, H, S

STRANGER = NodeId("x")
EARLIER = Epoch(0, 0)
INVITATION = {"source": S, "token": TOKEN}
FREEZE = {"dest": D, "address": "there", "key": b"key"}


def running():
    return Stage().parts[S]


def ended():
    source = running()
    source.handle(i.JobExited(FIRST, End(How.EXITED, 0)), 0.0)
    return source


def frozen():
    return move_until(o.StartShip).parts[S]


def sealed():
    return move_until(m.Ready).parts[S]


def resuming():
    return move_until(o.UndoFreeze, fail=["dump"]).parts[S]


def rebuilding():
    source = frozen()
    source.handle(i.CopyDied(FIRST), 0.0)
    assert source.held.rebuild
    return source


def empty():
    return Participant(JOB, D)


def preparing():
    return move_until(o.PreparePod).parts[D]


def invited():
    return move_until(m.Prepared).parts[D]


def ready():
    return move_until(m.Ready).parts[D]


def noting():
    return move_until(o.SyncGrant, promised=True).parts[D]


def granted():
    return move_until(o.Resume).parts[D]


def void():
    return move_until(m.Voided, fail=["restore"]).parts[D]


def arrived():
    return move_until().parts[D]


def refused():
    return move_until(fail=["prepare"]).parts[D]


def taken_over():
    source = running()
    source.handle(i.TakeOver(), 0.0)
    source.handle(i.HomeClaimed(ok=True), 0.0)
    return source


def claiming():
    source = running()
    source.handle(i.TakeOver(), 0.0)
    return source


IGNORED = {
    "the end of another move's stream": (frozen, i.ShipDone(LATER)),
    "the death of another pod, while frozen": (frozen, i.CopyDied(LATER)),
    "the death of another pod, while running": (running, i.CopyDied(LATER)),
    "the death of the pod that is being replaced": (rebuilding, i.CopyDied(FIRST)),
    "a failed restore of another pod": (rebuilding, i.RestoreFailed(LATER, "no memory")),
    "a failed restore that nobody waits for": (running, i.RestoreFailed(FIRST, "no memory")),
    "the resume of another pod": (resuming, i.ResumeDone(LATER)),
    "a resume before the restore": (rebuilding, i.ResumeDone(FIRST)),
    "the success of an earlier move": (sealed, got(H, m.Resumed, epoch=EARLIER)),
    "a drop of another move": (sealed, got(H, m.Drop, epoch=LATER)),
    "a drop of a stopped copy, while running": (running, got(H, m.Drop, epoch=FIRST)),
    "a drop of another epoch": (running, got(H, m.Drop, epoch=LATER, session=None)),
    "a freeze of an earlier move": (running, got(H, m.Freeze, epoch=EARLIER, **FREEZE)),
    "a freeze before the last rollback is over": (resuming, got(H, m.Freeze, epoch=LATER, **FREEZE)),
    "a freeze during a takeover": (claiming, got(H, m.Freeze, **FREEZE)),
    "a claim that was never made": (running, i.HomeClaimed(ok=True)),
    "a probe of another move, while running": (running, got(H, m.Probe, epoch=LATER)),
    "a probe of another move, after the end": (ended, got(H, m.Probe, epoch=LATER)),
    "a question that only a probe may ask": (sealed, got(D, m.Ask)),
    "news of a rollback at the node that rolls back": (resuming, got(H, m.Undone, epoch=LATER)),
    "news of success, while the copy is still here": (ready, got(H, m.Resumed)),
    "the seal of another session": (invited, i.StreamSealed(OTHER_SESSION)),
    "an invitation again, before the pod is there": (preparing, got(H, m.Prepare, **INVITATION)),
    "an invitation again, after the restore": (ready, got(H, m.Prepare, **INVITATION)),
    "the note of another grant": (noting, i.GrantNoted(LATER, ok=True)),
    "a note that nobody waits for": (ready, i.GrantNoted(MOVE, ok=True)),
    "a salvage under the same epoch": (void, got(H, m.Adopt)),
    "a salvage of another session": (void, got(H, m.Adopt, epoch=LATER, session=OTHER_SESSION)),
    "a restart that finds the restored copy": (ready, None),
}


@pytest.mark.parametrize("case", IGNORED)
def test_what_is_late_or_about_something_else_is_ignored(case):
    make, event = IGNORED[case]
    machine = make()
    assert unmoved(machine, event or i.EngineRestarted(machine.held, i.Facts(pod=MOVE))) == []


NO_RANDOM_BYTES = i.Received(H, message(m.Prepare, **INVITATION))
DROPPED = [
    (running, got(H, m.Freeze, job=JobId("2" * 32), **FREEZE), "another job"),
    (running, got(H, m.Freeze, epoch=Epoch(0, AHEAD + 2), **FREEZE), "an invalid epoch"),
    (running, got(H, m.Ready), "not for a participant"),
    (running, got(STRANGER, m.Freeze, **FREEZE), "sender has not that role"),
    (ready, got(S, m.Go), "sender has not that role"),
    (running, got(H, m.Freeze, session=None, **FREEZE), "no session or no other node"),
    (running, got(H, m.Freeze, **{**FREEZE, "dest": S}), "no session or no other node"),
    (sealed, got(D, m.Voided, session=OTHER_SESSION, images=True), "another session"),
    (ready, got(STRANGER, m.Prepare, epoch=LATER, **INVITATION), "not its authority"),
    (ready, got(H, m.Prepare, epoch=Epoch(1, 2), source=S, token=b"?" * 16), "not its authority"),
    (empty, NO_RANDOM_BYTES, "no random bytes, or no other node"),
    (empty, got(H, m.Prepare, source=D, token=TOKEN), "no random bytes, or no other node"),
    (empty, got(H, m.Prepare, source=S, token=b"short"), "an invalid size or token"),
    (empty, got(H, m.Prepare, rss_bytes=MOST_RSS_BYTES + 1, **INVITATION), "an invalid size or token"),
    (taken_over, got(STRANGER, m.Probe), "an authority of a lower generation"),
]


@pytest.mark.parametrize(("make", "event", "reason"), DROPPED)
def test_a_message_that_cannot_be_right_is_counted_and_changes_nothing(make, event, reason):
    assert unmoved(make(), event) == [o.Dropped(event.sender, type(event.message).__name__.lower(), reason)]


ANSWERED = {
    "an invitation again": (invited, got(H, m.Prepare, **INVITATION), m.Prepared),
    "an invitation that was refused": (refused, got(H, m.Prepare, **INVITATION), m.Voided),
    "a grant for a node that has nothing": (empty, got(H, m.Go), m.NoCopy),
    "a grant again": (arrived, got(H, m.Go), m.Resumed),
    "a probe of the runner": (running, got(H, m.Probe, epoch=FIRST, session=None), m.Status),
    "a probe of a runner that got the job by a move": (arrived, got(H, m.Probe, session=None), m.Status),
    "a probe of a sealed source": (sealed, got(H, m.Probe), m.Status),
    "a probe of a restored copy": (ready, got(H, m.Probe), m.Ready),
    "a probe by a home that took over since": (refused, got(STRANGER, m.Probe, epoch=Epoch(1, 2)), m.NoCopy),
    "the rollback of an earlier move": (ready, got(H, m.Undone, epoch=EARLIER), m.Clean),
    "a probe by the former home": (taken_over, got(H, m.Probe), m.Superseded),
    "a reminder by the former home": (taken_over, got(H, m.Resumed, session=None), m.Clean),
}


@pytest.mark.parametrize("case", ANSWERED)
def test_a_question_is_answered_from_the_record(case):
    make, event, answer = ANSWERED[case]
    assert [(sent.to, type(sent.message)) for sent in unmoved(make(), event)] == [(event.sender, answer)]


def test_news_about_a_finished_move_gets_no_answer():
    assert unmoved(refused(), got(S, m.Killed)) == []
    assert unmoved(granted(), got(H, m.Probe)) == []


def test_a_later_home_with_the_token_may_invite():
    dest = refused()
    dest.handle(got(STRANGER, m.Prepare, epoch=Epoch(1, 2), **INVITATION), 0.0)
    assert (dest.state, dest.held.authority) == (CopyState.INVITED, STRANGER)


def test_a_destination_repeats_that_it_waits_for_the_locks():
    stage = move_until(m.Held, locks=True)
    assert stage.parts[D].voice() == [(S, message(m.Held))]
    stage.stuck.clear()
    stage.wait(1)
    assert stage.parts[S].held.killed
    stage.tell(S, i.CopyDied(FIRST))
    stage.run()
    assert stage.runs_at(D, 2)


@pytest.mark.parametrize("streamed", [False, True])
def test_images_are_kept_after_a_failed_restore_only_if_they_are_the_whole_job(streamed):
    stage = move_until(m.Voided, fail=["restore"], streamed=streamed)
    assert stage.parts[D].state is (CopyState.GONE if streamed else CopyState.VOID)
    assert stage.all(o.DeleteImages) == [o.DeleteImages(JOB, MOVE)] * streamed


@pytest.mark.parametrize(("streamed", "state"), [(False, CopyState.RESTORING), (True, CopyState.GONE)])
def test_a_restart_restores_again_only_from_whole_images(streamed, state):
    record = move_until(o.StartRestore, streamed=streamed).parts[D].held
    dest = empty()
    outputs = dest.handle(i.EngineRestarted(record, i.Facts(images=MOVE)), 0.0)
    assert dest.state is state
    assert (o.StartRestore(JOB, MOVE, MOVE) in outputs) is not streamed


def test_a_job_whose_memory_died_with_its_source_is_not_restored():
    source = move_until(m.Ready, streamed=True).parts[S]
    source.handle(i.CopyDied(FIRST), 0.0)
    source.handle(got(H, m.Abort, dest=D), 0.0)
    assert (source.state, source.held.end.how) == (CopyState.ENDED, How.KILLED)


@pytest.mark.parametrize(("make", "restores"), [(ready, False), (void, True)])
def test_a_salvage_restores_only_if_no_copy_waits(make, restores):
    dest = make()
    outputs = dest.handle(got(H, m.Adopt, epoch=LATER), 0.0)
    assert dest.held.move == LATER
    assert (o.KillPod(JOB, MOVE) in outputs, o.StartRestore(JOB, MOVE, MOVE) in outputs) == (restores, restores)


def test_a_promised_grant_is_on_disk_before_the_job_runs():
    dest = noting()
    assert dest.state is CopyState.READY
    assert o.Resume(JOB, MOVE) in dest.handle(i.GrantNoted(MOVE, ok=True), 0.0)
    assert dest.held.fate(MOVE).fate is Fate.WON
    assert dest.held.fate(MOVE).session == SESSION


def test_a_record_is_forgotten_an_hour_after_the_copy_left():
    source = move_until().parts[S]
    assert source.tick(3599.0) == []
    assert source.tick(3600.0) == [o.ForgetRecord(JOB)]


def test_a_claim_that_may_be_on_disk_is_written_again():
    source = claiming()
    assert source.handle(i.HomeClaimed(ok=False, error="EIO"), 0.0) == [o.ClaimFailed(JOB, "EIO", again=True)]
    assert source.tick(source.deadline) == [o.ClaimHome(source.heir)]


@pytest.mark.parametrize("state", ["running", "frozen", "sealed", "invited", "ready"])
def test_a_record_that_has_lost_its_move_resumes_and_deletes_nothing(state):
    record = replace(first_record(JOB, H, TOKEN), state=CopyState(state), resumed=False)
    machine = Participant(JOB, S)
    assert machine.handle(i.EngineRestarted(record, i.Facts(pod=FIRST)), 0.0) == []
    assert unmoved(machine, i.Carried(i.Carry.DROP)) == []
    assert machine.record == record


@pytest.mark.parametrize(("event", "words"), [(i.CancelRequested(), "not for"), (i.HomeClaimed(True), "no record")])
def test_a_mistake_of_the_driver_raises(event, words):
    with pytest.raises(LocalProtocolError, match=words):
        empty().handle(event, 0.0)
