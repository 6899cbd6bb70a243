"""Commands take the names under which a workflow and its steps are shown, and `why` leaves nothing to guess."""

import pytest

from omcore.protocol.requests import JobOutput
from omcore.types import DoubtView, JobState, QueueView, TaskView, replace
from omcore.types.queue import STALLED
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


def test_why_says_that_a_failed_step_has_run_before(flow, omview):
    async def tasks(*_):
        yield TaskView(1, "./work 1", "failed", status=1, runs=2, note="an earlier run on birch was interrupted")

    flow.tasks = tasks
    assert "\nan earlier run on birch was interrupted\n" in omview("why", "rule_1").out


def test_why_of_the_job_that_submits_names_its_failed_steps_too(flow, omview):
    head = job(WORKER, "snakemake-7", JobState.ENDED, status=1)
    flow.view = replace(flow.view, jobs=(head, step(1, "failed", replace(OVER, job=head.id))))
    said = omview("why", "snakemake-7").out
    assert "Its steps: 1/2 done, 1 failed.\nrule_1: singular\nTheir output: omview logs ffffffff\n" in said
    assert "==> rule_1" in omview("logs", "ffffffff").out


def test_a_workflow_speaks_for_its_steps_on_a_silent_node_as_a_list_does(flow, omview):
    waiting = replace(STEPS[2], stalled=True, note="it waits for birch", note_about=STALLED)
    doubt = DoubtView("it ran on birch", (), None, 2, 2, waits=True, unheard_s=60.0)
    task = job(WORKER, "uuid-3.1", JobState.DOUBT, task_of=waiting.id, doubt=doubt)
    flow.view = replace(flow.view, jobs=(*STEPS[:2], waiting, task))
    said = omview("jobs").out
    assert "! snakemake-7 is stalled: it waits for birch" in said
    assert "rule_3" in said
    assert "uuid" not in said
    flow.view = replace(flow.view, jobs=(*flow.view.jobs, step(4, "running")))
    assert "! snakemake-7: it waits for birch" in omview("jobs").out


def test_a_command_for_one_job_says_how_to_list_the_steps(flow, omview):
    assert "To list them: omview jobs snakemake-7" in omview("retry", "snakemake-7").err


@pytest.mark.parametrize("cancelled", [False, True])
def test_why_explains_a_sigkill_that_omview_has_not_sent(flow, omview, cancelled):
    flow.view = replace(flow.view, jobs=(job(WORKER, "worker", JobState.ENDED, status=-9, cancelled=cancelled),))
    assert ("when memory runs out" in omview("why", "worker").out) is not cancelled
