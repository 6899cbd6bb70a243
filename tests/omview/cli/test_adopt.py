"""`omview migrate PID` and `--dry-run`: what they ask the engine, what they print."""

from __future__ import annotations

import json

from omcore.errors import NotMovable
from omcore.types import Check, JobId, MovePlan, MoveResult
from tests.omview.cli.fake import WORKER, FakeClient, Omview
from tests.omview.cli.verdicts import FINE, TRACED, target


def process(*checks: Check) -> MovePlan:
    return MovePlan(JobId(""), 1, 9 << 20, (target(2), target(3)), checks, "sleep", 4242)


def test_a_number_is_a_process(client: FakeClient, omview: Omview) -> None:
    client.result = MoveResult(JobId("ad" * 16), "ash", "birch", True, 0.3, 0.9, 1 << 20)
    said = omview("migrate", "4242", "birch", "--container")
    assert said.code == 0
    assert said.out.startswith("moved process 4242  ash -> birch  frozen 0.30 s")
    assert ("adopt", 4242, "birch", None, True) in client.told


def test_a_job_and_a_number_are_one_process_of_it(client: FakeClient, omview: Omview) -> None:
    said = omview("migrate", "worker/64", "birch")
    assert said.out.startswith("moved worker/64  ash -> birch  frozen 0.20 s")
    assert ("part", WORKER, 64, "birch") in client.told
    client.planned = process(FINE)
    said = omview("migrate", "--dry-run", "worker/64", "birch")
    assert "1. process 64 of worker is saved by CRIU" in said.out
    assert omview("migrate", "nobody/64", "birch").code == 1


def test_at_home_it_becomes_a_job(client: FakeClient, omview: Omview) -> None:
    client.result = MoveResult(JobId("ad" * 16), "ash", "ash", True, 0.3, 0.9, 1 << 20)
    said = omview("migrate", "4242", "home")
    assert said.out == "adopted process 4242 on ash  frozen 0.30 s  omview jobs shows it as adadadad\n"


def test_a_refusal_is_one_sentence(client: FakeClient, omview: Omview) -> None:
    client.result = NotMovable("sshd 4242 cannot be adopted: it is the SSH server.", "Name a program they started.")
    said = omview("migrate", "4242", "birch")
    assert said.code == 1
    assert "it is the SSH server" in said.err
    answer = json.loads(omview("migrate", "4242", "birch", "--json").out)
    assert (answer["ok"], answer["job"]) == (False, "process 4242")


def test_a_dry_run_tells_all_and_does_nothing(client: FakeClient, omview: Omview) -> None:
    client.planned = process(FINE)
    said = omview("migrate", "--dry-run", "4242", "birch")
    assert said.code == 0
    assert "becomes a deputy, in place: same PID, parent and terminal" in said.out
    assert "5. it moves to birch" in said.out
    assert [told[0] for told in client.told] == ["plan"]
    client.planned = process(TRACED)
    said = omview("migrate", "--dry-run", "4242", "birch")
    assert said.code == 1
    assert said.out.startswith("sleep 4242 would stay as it is on ash:\n")
    assert "fix: End the debugger first." in said.out


def test_a_dry_run_of_a_job_and_as_json(client: FakeClient, omview: Omview) -> None:
    client.planned = MovePlan(WORKER, 2, 9 << 20, (target(1),), (FINE,), "worker")
    said = omview("migrate", "--dry-run", "worker", "home")
    assert "1. it moves to ash" in said.out
    answer = json.loads(omview("migrate", "--dry-run", "worker", "home", "--json").out)
    assert (answer["verdict"], [one["node"] for one in answer["targets"]]) == ("yes", ["ash"])
    assert omview("migrate", "--dry-run", "--cancel", "worker").code == 2
