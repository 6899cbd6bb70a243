"""The outcome of a job, over all combinations of what can be recorded about its end."""

import itertools

import pytest

from omcore.handoff.outcome import EndRecord, outcome_of
from omcore.handoff.records import End, How
from omcore.scheduling.queue.outcome import task_state
from omcore.types import replace

CAUSES = ("", "saved", "shutdown", "silence", "pod", "memory", "write", "remains", "cancel")
ALL = [
    EndRecord(end=End(how, status, cause=cause), runner="birch", told=told, lost_part=part, spoiled=spoiled)
    for how, status, cause, told, part, spoiled in itertools.product(
        How, (0, 3, 143, -9, -15), CAUSES, ("", "time", "cancel", "requeue"), ("", "a/7 is gone"), ("", "two wrote")
    )
]


def is_ours(record):
    """Whether this home has the last word on the job."""
    return record.end.how is not How.SUPERSEDED and record.end.cause != "saved"


def test_only_a_status_of_0_with_nothing_else_on_record_is_done():
    for record in ALL:
        end, outcome = record.end, outcome_of(record)
        marked = end.cause or record.told or record.lost_part or record.spoiled
        done = end.how in (How.EXITED, How.KILLED) and end.status == 0 and not marked
        assert (outcome.kind == "done") == (outcome.status == 0) == done, record


def test_a_job_that_was_killed_is_cancelled_and_never_comes_back():
    for record in ALL:
        if "cancel" in (record.told, record.end.cause) and is_ours(record):
            outcome = outcome_of(record)
            assert (outcome.kind, outcome.restorable) == ("cancelled", False), record
            assert task_state(outcome.kind, runs=1, failures=0, retries=9, may_rerun=True) == "cancelled"


def test_work_that_may_run_elsewhere_never_runs_again():
    for record in ALL:
        if not is_ours(record) or record.end.how is How.DROPPED:
            outcome = outcome_of(record)
            assert not outcome.restorable, record
            assert task_state(outcome.kind, runs=1, failures=0, retries=9, may_rerun=True) != "waiting"


def test_a_job_that_has_lost_a_part_is_lost():
    for record in ALL:
        if record.lost_part and is_ours(record) and record.end.how is not How.DROPPED:
            outcome = outcome_of(record)
            assert (outcome.lost, outcome.status) == (True, None), record
            assert outcome.reason.startswith("lost: a/7 is gone")
            assert record.told or record.end.cause == "cancel" or outcome.kind == "interrupted"


def test_a_recorded_cause_decides_whatever_the_status():
    for record in ALL:
        if record.end.cause or record.told or record.lost_part:
            assert outcome_of(record).kind == outcome_of(replace(record, end=replace(record.end, status=1))).kind


def test_no_text_decides_anything():
    for record in ALL:
        worded = replace(record, end=replace(record.end, text="its pod was killed", totals=(1, 2)))
        assert replace(outcome_of(record), reason="") == replace(outcome_of(worded), reason=""), record


@pytest.mark.parametrize(
    ("end", "recorded", "kind", "words", "restorable"),
    [
        (End(How.EXITED, 0), {}, "done", "ended well", False),
        (End(How.EXITED, 3), {}, "failed", "ended with status 3", False),
        (End(How.KILLED, -9), {}, "failed", "ended by SIGKILL", True),
        (End(How.KILLED, -7), {}, "failed", "ended by SIGBUS", True),
        (End(How.EXITED, 139), {}, "failed", "ended with status 139 (128 + SIGSEGV)", True),
        (
            End(How.EXITED, 137, text="no room", cause="memory"),
            {},
            "failed",
            "ended with status 137 (128 + SIGKILL): no room",
            True,
        ),
        (End(How.EXITED, 0), {"spoiled": "two wrote"}, "failed", "ended with status 1: two wrote", False),
        (End(How.EXITED, 0), {"told": "cancel", "signum": 2}, "cancelled", "ended by SIGINT: it was cancelled", False),
        (
            End(How.EXITED, 0),
            {"told": "time"},
            "out of time",
            "ended with status 124: it has reached its time limit",
            True,
        ),
        (End(How.EXITED, 0), {"told": "requeue"}, "requeued", "ended by SIGTERM: it was requeued", False),
        (End(How.EXITED, 0, cause="shutdown"), {}, "interrupted", "ended by SIGTERM: ended as birch went down", True),
        (End(How.KILLED, -9, cause="pod"), {}, "interrupted", "ended by SIGKILL: its pod was killed", True),
        (End(How.LOST, text="its node was rebooted"), {}, "interrupted", "lost: birch was rebooted", True),
        (End(How.DROPPED), {}, "taken away", "ended with status 255: given up", False),
    ],
)
def test_each_outcome_has_its_words(end, recorded, kind, words, restorable):
    outcome = outcome_of(EndRecord(end=end, runner="birch", **recorded))
    assert (outcome.kind, outcome.words, outcome.restorable) == (kind, words, restorable)


@pytest.mark.parametrize(
    ("kind", "runs", "failures", "may_rerun", "state"),
    [
        ("done", 1, 0, True, "done"),
        ("failed", 1, 0, True, "waiting"),
        ("failed", 2, 1, True, "failed"),
        ("out of time", 2, 1, True, "failed"),
        ("interrupted", 5, 1, True, "waiting"),
        ("interrupted", 5, 0, True, "failed"),
        ("interrupted", 1, 0, False, "failed"),
        ("requeued", 9, 9, True, "waiting"),
    ],
)
def test_a_task_with_one_retry_runs_again_within_its_limits(kind, runs, failures, may_rerun, state):
    assert task_state(kind, runs=runs, failures=failures, retries=1, may_rerun=may_rerun) == state
