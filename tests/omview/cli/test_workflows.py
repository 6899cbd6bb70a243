"""Commands take the names under which a workflow and its steps are shown, and `why` leaves nothing to guess."""

import pytest

from omcore.protocol.requests import JobOutput
from omcore.types import JobState, QueueView, TaskView, replace
from tests.omview.cli.fake import WORKER, job
from tests.omview.steps import FLOW, STEPS, step

OVER = replace(FLOW, runs=False, steps=2, tasks=QueueView(True, done=1, failed=1))
ENDED = (step(1, "failed", OVER), step(2, "done", OVER))


@pytest.fixture
def flow(client, monkeypatch):
    async def tasks(*_):
        yield TaskView(1, "./work 1", "failed", status=137, node="ash", runs=1)

    async def tasks_with_output(*_):
        async for task in tasks():
            yield task, await output()

    async def output(*_, **__):
        return JobOutput(((0, b"singular\n"), (0, b""), (0, b"")), ended=True)

    async def connect():
        return client

    monkeypatch.setattr("omview.cli.logs.connect", connect)
    client.tasks_with_output = tasks_with_output
    client.tasks, client.task_output, client.output = tasks, output, output
    client.view = replace(client.view, jobs=STEPS)
    return client


def test_kill_signals_the_unfinished_steps_and_says_that_the_program_runs_on(flow, omview):
    said = omview("kill", "snakemake-7")
    assert (said.code, flow.told) == (0, [("signal", STEPS[2].id, 15)])
    assert "may submit more. End it on ash" in said.err


def test_wait_follows_a_workflow_to_its_end(flow, omview):
    async def later(*_):
        return replace(flow.view, jobs=ENDED)

    flow.view_with = later
    said = omview("wait", "snakemake-7")
    assert (said.code, said.err) == (1, "omview: snakemake-7: 1/2 done, 1 failed. See: omview jobs snakemake-7\n")


def test_logs_prints_the_failed_steps_under_their_titles(flow, omview):
    head, line = omview("logs", "snakemake-7").out.splitlines()
    assert (head.split()[:2], line) == (["==>", "rule_1"], "singular")


def test_why_names_the_failed_steps_and_takes_their_titles(flow, omview):
    assert "rule_1: singular" in omview("why", "snakemake-7").out
    said = omview("why", "rule_1").out
    assert said.startswith("rule_1: singular\nIt failed with exit status 137")
    assert "when memory runs out" in said


def test_a_command_for_one_job_says_how_to_list_the_steps(flow, omview):
    assert "To list them: omview jobs snakemake-7" in omview("retry", "snakemake-7").err


@pytest.mark.parametrize("cancelled", [False, True])
def test_why_explains_a_sigkill_that_omview_has_not_sent(flow, omview, cancelled):
    flow.view = replace(flow.view, jobs=(job(WORKER, "worker", JobState.ENDED, status=-9, cancelled=cancelled),))
    assert ("when memory runs out" in omview("why", "worker").out) is not cancelled
