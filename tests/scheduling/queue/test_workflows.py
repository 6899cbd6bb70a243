"""The steps of a workflow: their counts, their errors and output files, and which of them are told of."""

import sys

import pytest

from omcore.scheduling import submitters
from omcore.scheduling.queue.lists import old_entries
from omcore.types import OutputFiles, replace
from tests.support.engines.kit import pair
from tests.support.queuekit import batch, output, queue, tasks, wait
from tests.support.waiting import until

pytestmark = pytest.mark.criu


@pytest.fixture
def by(monkeypatch):
    """Who submits: the test's own process is the engine, and has no program above it that it could choose."""
    now = [submitters.Submitter("flow", "snakemake-7", pid=1 << 30, start=1)]
    monkeypatch.setattr(submitters, "of_process", lambda *_: now[0])
    return now


async def step(at, work, script, **more):
    made = await batch(at, work, script, output=OutputFiles("logs/%j"), **more)
    return await wait(at, made.job)


async def test_a_step_keeps_its_title_command_and_error_and_its_file_is_read_from_any_node(ash, birch, work, by):
    failed = await step(
        ash, work, "echo began; echo singular >&2; exit 3", details={"comment": "rule_fit"}, shown=("fit.sh", "7")
    )
    assert (failed.batch.comment, failed.batch.error, failed.command) == ("rule_fit", "singular", ("fit.sh", "7"))
    await pair(ash, birch)
    await birch.client.snapshot()
    assert await output(birch, failed.id, 1) == (b"began\nsingular\n", b"")
    (work / "logs/1").unlink()
    await ash.revive()
    assert ((await wait(ash, failed.id)).batch.error, (await tasks(ash, failed.id))[0].error) == ("singular",) * 2
    assert "logs/1 cannot be read: No such file" in (await ash.client.task_output(failed.id, 1)).unread


async def test_errors_with_a_file_of_their_own_are_the_second_stream(ash, work):
    made = await batch(ash, work, "echo bad >&2; echo last; exit 1", output=OutputFiles("out", "err"))
    assert (await wait(ash, made.job)).batch.error == "bad"
    assert await output(ash, made.job, 1) == (b"last\n", b"bad\n")


async def test_the_file_of_a_single_job_is_read_too(ash, work):
    job = await queue(ash, "one", "echo", "hello", cwd=str(work), output=OutputFiles("log"))
    await wait(ash, job)
    assert (await ash.client.output(job, last_bytes=100)).streams[0] == (0, b"hello\n")


async def test_a_workflow_still_counts_its_retired_steps_and_keeps_its_failed_ones(ash, work, by, monkeypatch):
    monkeypatch.setattr(old_entries, "KEEP_LOADED", 1)
    failed, old, last = [await step(ash, work, script) for script in ("exit 1", "echo old", "true")]
    for _ in ("before a restart", "after it"):
        await ash.node.jobs.queue.old.tidy()
        entries = ash.node.jobs.queue.entries
        assert set(entries) == {failed.id, last.id}
        workflow = entries[last.id].view().batch.workflow
        assert (workflow.steps, workflow.tasks.words, workflow.runs) == (3, "2/3 done, 1 failed", False)
        assert (await ash.client.output(old.id, last_bytes=100)).streams[0] == (0, b"old\n")
        await ash.revive()


async def test_of_a_workflow_only_failures_are_told_and_steps_that_ask(ash, work, by):
    await step(ash, work, "true")
    ash.config = replace(ash.config, on_end=f"sh -c 'echo $OMVIEW_NAME >>{work}/told'")
    await ash.again()
    await step(ash, work, "true", label="quiet")
    await step(ash, work, "false", label="failed")
    await step(ash, work, "false", details={"comment": "rule_fit"})
    await step(ash, work, "true", label="asked", mails_success=True)
    by[0] = replace(by[0], workflow="another")
    await step(ash, work, "true", label="alone")
    by[0] = None
    await step(ash, work, "true", label="typed")
    await until(lambda: (work / "told").exists() and "typed" in (work / "told").read_text())
    assert (work / "told").read_text().split() == ["failed-3", "rule_fit", "asked-5", "alone-6", "typed-7"]


async def test_what_a_job_submits_is_a_step_of_its_workflow(ash, work):
    sbatch = "import sys; from omview.cli.slurm import sbatch; sbatch.main(sys.argv[1:])"
    head = await step(ash, work, f"{sys.executable} -c '{sbatch}' -J inner --wrap true", label="flow")
    assert head.status == 0, head.batch.error
    (inner,) = ash.node.jobs.queue.entries.named("inner-2")
    workflow = (await wait(ash, inner.id)).batch.workflow
    assert (workflow.job, workflow.name, workflow.tasks.words) == (head.id, "flow-1", "1/1 done")
