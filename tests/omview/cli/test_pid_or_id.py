"""Ids are hexadecimal, so a number can be a PID or a job's id."""

import os
from pathlib import Path

import pytest

from omcore.types import JobId, JobState, MoveResult, replace
from tests.omview.cli.fake import WORKER, job

PID = os.getpid()
NO_PID = Path("/proc/sys/kernel/pid_max").read_text().strip()

pytestmark = pytest.mark.skipif(PID < 10, reason="one digit is never the beginning of an id")


def add_job(client, beginning, **more):
    added = job(JobId(str(beginning).ljust(32, "e")), "other", **more)
    client.view = replace(client.view, jobs=(*client.view.jobs, added))
    return added.id


@pytest.fixture
def suspended(client):
    jobs = []

    async def suspend(request):
        jobs.append(request.job)
        return "suspended"

    client.suspend, client.result = suspend, MoveResult(WORKER, "ash", "ash", True)
    return jobs


def test_a_process_is_not_mistaken_for_an_ended_job(client, omview, suspended):
    add_job(client, PID, state=JobState.ENDED, status=0)
    assert omview("suspend", str(PID)).code == 0
    assert (client.told[-1][:2], suspended) == (("adopt", PID), [WORKER])


@pytest.mark.parametrize("words", [["suspend", str(PID)], ["save", str(PID), "file"]], ids=["suspend", "save"])
def test_a_number_that_names_a_process_and_a_job_is_refused(client, omview, suspended, words):
    other = add_job(client, PID)
    said = omview(*words)
    assert (said.code, client.told, suspended) == (1, [], [])
    assert f"as {other[:8]}" in said.err
    assert f"omview migrate {PID} home" in said.err


def test_both_ways_out_of_that_refusal_work(client, omview, suspended):
    other = add_job(client, PID)
    adopted = add_job(client, "ab", adopted_pid=PID)

    async def plan_process(pid, container=False):
        return replace(client.planned, job=adopted, pid=pid)

    client.plan_process = plan_process
    assert [omview("suspend", word).code for word in (other[:8], str(PID))] == [0, 0]
    assert suspended == [other, adopted]


def test_a_number_that_is_no_process_is_the_beginning_of_an_id(client, omview, suspended):
    other = add_job(client, NO_PID)
    assert omview("suspend", NO_PID).code == 0
    assert (client.told, suspended) == ([], [other])


def test_a_listed_id_of_digits_alone_is_no_pid(client, omview):
    other = add_job(client, "14180982")
    assert other in omview("can-move", "14180982", "--json").out
    assert client.told == []
