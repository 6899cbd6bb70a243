"""`omview drain` and `undrain`: the plan first, each job as it leaves, and whether the node is safe to reboot."""

from __future__ import annotations

import json

import pytest

from omcore.types import DrainRow, DrainView, Leaving, ProcDelta, replace
from tests.omview.cli.fake import TWIN_A, WORKER, FakeClient, Omview, proc

MIB = 1 << 20
GOES = DrainRow(WORKER, "worker", 1, 1, Leaving.WAITS, 64 * MIB, 0.2, 0.9)
HELD = DrainRow(TWIN_A, "twin", 2, None, Leaving.STAYS, 9 * MIB, why="twin is locked", hint="omview unlock twin")
BEGUN = DrainView(2, "birch", "drain", (GOES,), running=True, expected_s=0.9)
LEFT = replace(BEGUN, rows=(replace(GOES, state=Leaving.LEFT, total_s=0.7),), running=False)


def test_the_plan_then_each_job_then_safe_to_reboot(client: FakeClient, omview: Omview) -> None:
    client.drained = [
        BEGUN,
        replace(BEGUN, rows=(replace(GOES, state=Leaving.MOVES),)),
        replace(LEFT, running=True),
        LEFT,
    ]
    said = omview("drain", "birch", "--deadline", "5m")
    lines = said.out.splitlines()
    assert lines[1].split() == ["worker", "64M", "ash", "0.2", "s"]
    assert lines[2:] == [
        "1 job to move, about 1 s",
        "moved  worker -> ash  0.7 s",
        "birch is empty and safe to reboot. 1 job moved away; omview undrain birch brings it back.",
    ]
    assert said.code == 0
    assert client.told == [("drain", "2", "drain", 300.0)]


@pytest.mark.parametrize(("name", "safe"), [("train", False), ("bash", True), ("tmux: server", True)])
def test_with_strict_the_status_agrees_with_the_words(client, omview, monkeypatch, name, safe) -> None:
    async def cannot_move(*_):
        return []

    monkeypatch.setattr("omview.own_programs.find", cannot_move)
    monkeypatch.setattr("omview.own_programs.user_name", lambda _: "ana")
    client.drained, client.deltas = [BEGUN, LEFT], [ProcDelta((2,), (replace(proc(2, 77, 0.0, name), tty="pts/1"),))]
    said = omview("drain", "birch", "--strict")
    assert (said.code == 0, "safe to reboot" in said.out, "would end 1 program" not in said.out) == (safe,) * 3
    assert omview("drain", "birch").code == 0
    client.deltas = [ProcDelta((), missing=(2,))]
    assert omview("drain", "birch", "--strict").code != 0


def test_what_stays_is_named_with_its_reason_and_the_exit_status_says_so(client: FakeClient, omview: Omview) -> None:
    client.drained = [replace(BEGUN, rows=(GOES, HELD)), replace(LEFT, rows=(*LEFT.rows, HELD), late=True)]
    said = omview("drain", "birch")
    assert said.code == 1
    assert said.err == "omview: twin stays: twin is locked (omview unlock twin)\n"
    assert said.out.splitlines()[-1] == "birch is not done: 1 job stays, the deadline passed"


def test_a_job_that_is_not_seen_running_elsewhere_keeps_a_node_from_being_called_safe(
    client: FakeClient, omview: Omview
) -> None:
    client.drained = [BEGUN, replace(LEFT, rows=(replace(LEFT.rows[0], unseen="it stands still on ash"),))]
    said = omview("drain", "birch")
    assert said.code == 1
    assert said.err == "omview: worker left, but it stands still on ash\n"
    assert said.out.splitlines()[-1].startswith("birch is empty, but not all")


def test_a_dry_run_asks_for_the_plan_only(client: FakeClient, omview: Omview) -> None:
    client.drained = [replace(BEGUN, rows=(GOES, HELD), running=False, away=2)]
    said = omview("drain", "birch", "--dry-run")
    assert (said.code, client.told) == (1, [("drain", "2", "plan", 0.0)])
    lines = said.out.splitlines()
    assert lines[-2] == "birch would not be empty: 1 job would stay"
    assert lines[-1].startswith("2 jobs of birch on other nodes keep running while it is off.")


def test_json_has_the_promised_fields(client: FakeClient, omview: Omview) -> None:
    client.drained = [BEGUN, LEFT]
    found = json.loads(omview("drain", "birch", "--json").out)
    assert " ".join(found) == "node what empty late expected_s away pausing jobs programs suspended resumed"
    assert " ".join(found["jobs"][0]) == "job name home to state rss_bytes freeze_s total_s why hint unseen"
    assert (found["empty"], found["jobs"][0]["to"], found["jobs"][0]["state"]) == (True, "ash", "left")


def test_undrain_says_what_came_back(client: FakeClient, omview: Omview) -> None:
    client.drained = [replace(LEFT, what="undrain")]
    said = omview("undrain", "birch")
    assert said.out.splitlines()[-1] == "birch accepts jobs again; 1 job came back."
    assert client.told == [("drain", "2", "undrain", 0.0)]


def test_what_became_of_the_jobs_when_the_machine_went_down(client: FakeClient, omview: Omview) -> None:
    ended = replace(HELD, state=Leaving.ENDED)
    client.drained = [replace(LEFT, what="shutdown", rows=(*LEFT.rows, ended))]
    said = omview("drain", "birch", "--last")
    assert said.out.splitlines() == [
        "moved  worker -> ash",
        "ended  twin: it could not leave: twin is locked (omview unlock twin)",
    ]
    assert (said.code, client.told) == (0, [("drain", "2", "look", 0.0)])
    assert omview("drain", "birch", "--last", "--dry-run").code == 2


@pytest.mark.parametrize("word", ["soon", "-5", "0", "9d", "5 x", "nan"])
def test_a_deadline_that_is_none_is_refused(client: FakeClient, omview: Omview, word: str) -> None:
    said = omview("drain", "birch", f"--deadline={word}")
    assert (said.code, client.told) == (2, [])
    assert "from 1 s to 7 d" in said.err
