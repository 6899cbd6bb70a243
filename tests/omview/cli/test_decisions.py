"""`omview decisions` and `omview why`: the promised fields, and lines for people."""

from __future__ import annotations

import json

import pytest

from omcore.errors import EngineUnreachable
from omcore.monitor.overview import without_departed
from omcore.protocol.requests import Decisions
from omcore.types import Considered, DecisionView, EventView, JobId, MoveView, Rule, Step, Thought, replace
from omcore.types.jobs import LEAVES, Staying
from tests.omview.cli.fake import WORKER, FakeClient, Omview
from tests.support import demo

FIELDS = "node age_s rule load job name to why gain_s outcome considered weighed move"
MOVED = DecisionView(
    1,
    12.0,
    Rule.BALANCE,
    3.0,
    "it is less loaded there",
    WORKER,
    "worker",
    2,
    7.5,
    (Considered(2, 0.1, 1.5, Thought.ACCEPTED), Considered(3, 2.0, 9.0, Thought.CLOSED, "it is lost")),
    "done",
)
HELD = DecisionView(2, 3.0, Rule.USHER, 4.0, "no job may leave: it is locked")
FAILED = DecisionView(1, 40.0, Rule.BALANCE, 3.0, "lower", WORKER, "worker", 2, 1.0, (), "worker is locked.")


@pytest.fixture
def decided(client: FakeClient) -> FakeClient:
    client.decided = Decisions((HELD, MOVED, FAILED), ("cedar",))
    return client


def test_json_has_the_promised_fields(decided: FakeClient, omview: Omview) -> None:
    held, moved, _ = json.loads(omview("decisions", "--json").out)
    assert " ".join(moved) == FIELDS
    assert (moved["node"], moved["to"], moved["name"], moved["outcome"]) == ("ash", "birch", "worker", "done")
    assert moved["considered"][1]["why"] == "it is lost"
    assert (held["job"], held["to"]) == (None, None)


def test_a_line_each_newest_first_and_who_was_silent(decided: FakeClient, omview: Omview) -> None:
    said = omview("decisions")
    lines = said.out.splitlines()
    assert lines[0].split() == ["AGO", "NODE", "LOAD", "JOB", "TO", "WHY"]
    assert "memory: no job may leave: it is locked" in lines[1]
    assert lines[2].split()[:7] == ["12", "s", "ash", "3.00", "worker", "birch", "load:"]
    assert "worker is locked." in lines[3]
    assert "cedar did not answer." in said.err


def test_why_shows_what_was_thought_of_each_node(decided: FakeClient, omview: Omview) -> None:
    text = omview("why", "worker").out
    assert "worker went to birch: it is less loaded there" in text
    assert "expected gain 7.5 s" in text
    assert "takes no guests: it is lost" in text
    assert "but: worker is locked." in text
    assert "worker was to go to birch: lower" in text


def test_nothing_decided_is_said_in_a_sentence(client: FakeClient, omview: Omview) -> None:
    assert "omview node all balance on" in omview("decisions").out
    assert "No balancer decided anything about worker lately" in omview("why", "worker").out
    assert "Balancing is off on " in omview("why", "worker").out


def test_why_of_nobody_is_refused(client: FakeClient, omview: Omview) -> None:
    said = omview("why", "nobody")
    assert said.code == 1
    assert "There is no job" in said.err


@pytest.mark.parametrize("as_json", [False, True])
def test_follow_says_each_decision_once_the_oldest_first(
    client: FakeClient, omview: Omview, monkeypatch: pytest.MonkeyPatch, as_json: bool
) -> None:
    rounds = [
        Decisions((MOVED, FAILED)),
        Decisions((HELD, replace(MOVED, age_s=13.0)), ("cedar",)),
        Decisions((HELD,), ("cedar",)),
    ]

    async def told(everybody: bool = True) -> Decisions:
        if not rounds:
            raise EngineUnreachable("The engine hung up.")
        return rounds.pop(0)

    monkeypatch.setattr(client, "decisions", told)
    monkeypatch.setattr("omview.cli.decisions.FOLLOW_S", 0.0)
    said = omview("decisions", "--follow", *(["--json"] if as_json else []))
    lines = said.out.splitlines()
    assert said.code == 1
    assert said.err.count("cedar did not answer.") == 1
    if as_json:
        assert [json.loads(line)["why"] for line in lines] == ["lower", "it is less loaded there", HELD.why]
    else:
        assert [line.split("  ", 3)[3] for line in lines] == [
            "worker -> birch  load: lower",
            "worker -> birch  load: it is less loaded there",
            "nothing stays  memory: no job may leave: it is locked",
        ]


def test_why_finds_last_nights_moves_of_a_job_that_no_list_has(client: FakeClient, omview: Omview) -> None:
    went = replace(MOVED, job=JobId("f" * 32), name="night", age_s=30_000.0)
    drained = MoveView("m", JobId("f" * 32), "night", "ana", 2, 1, Step.DONE, 20_000.0, freeze_s=0.5, by="drain")
    client.decided = Decisions((*[replace(went, dest=None, age_s=9.0)] * 9, went), moves=(drained,))
    text = omview("why", "night").out
    assert text.index("was asked for by a drain: moved, frozen 0.50 s") < text.index("night went to birch")
    assert "not a time" in omview("why", "night", "--until", "dawn").err


def test_why_names_the_parts_that_have_ended(client: FakeClient, omview: Omview) -> None:
    client.view = replace(client.view, moves=(replace(demo.MOVES[1], name="worker/77", dest=2),))
    assert omview("why", "worker").out.endswith("worker/77 went to birch\nFor the reasons: omview why worker/77\n")


def test_why_names_the_failed_moves_of_a_jobs_processes(client: FakeClient, omview: Omview) -> None:
    (job,) = (replace(one, age_s=60.0) for one in client.view.jobs if one.name == "worker")
    failed = replace(FAILED, job=JobId("e" * 32), name="worker/77", outcome="It has ended.")
    others = replace(failed, age_s=61.0), replace(failed, name="workers/5"), replace(failed, outcome="done")
    manual = MoveView("m", JobId("d" * 32), "worker/78", "ana", 1, 2, Step.BACK, 5.0, error="No room.")
    client.view, client.decided = replace(client.view, jobs=(job,)), Decisions((failed, *others), moves=(manual,))
    assert [line for line in omview("why", "worker").out.splitlines() if "could not" in line] == [
        "5.0 s ago: worker/78 could not move to birch: No room.",
        "40 s ago: worker/77 could not move to birch: It has ended.",
    ]


def test_a_process_that_leaves_or_has_left_is_not_said_to_stay(client: FakeClient, omview: Omview) -> None:
    reasons = Staying(((77, 1077), (78, 1078)), "it is odd"), Staying(((79, 1079),), LEAVES)
    (job,) = (replace(one, staying=reasons, node=1) for one in client.view.jobs if one.name == "worker")
    part = replace(job, id=JobId("e" * 32), name="worker/77", part_of=job.id, node=2, moves=1, staying=())
    client.view = replace(client.view, jobs=without_departed((job, part)))
    assert omview("why", "worker").out.splitlines() == [
        "worker/77 has left its job, and runs on birch.",
        "Process 78 stays on ash: it is odd.",
        "Process 79 is leaving ash.",
    ]


def test_why_tells_of_a_restart_but_not_that_of_an_earlier_namesake(client, omview):
    (job,) = (replace(one, age_s=60.0) for one in client.view.jobs if one.name == "worker")
    back = EventView(1, 2.0, "back", "worker", "worker has resumed on birch from checkpoint 3.")
    others = replace(back, age_s=job.age_s + 1), replace(back, subject="other"), replace(back, kind="started")
    client.view = replace(client.view, jobs=(job,), events=(back, *others))
    assert omview("why", "worker").out.count(f" ago: {back.text}\n") == 1
    assert back.text not in omview("why", "worker", "--until", "1h").out


def test_why_names_a_lock(client, omview):
    client.view = replace(client.view, jobs=tuple(replace(job, locked=True) for job in client.view.jobs))
    assert omview("why", "worker").out.splitlines() == [
        "worker: it is locked, and stays where it is until `omview unlock worker`.",
        "It does not depend on ash for files.",
    ]
