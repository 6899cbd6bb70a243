"""A task lasts as long as its programs in the background, and its daemons live on."""

import signal

import pytest

from omcore.errors import OmError
from omcore.types import replace
from omcore.types.batches import SCRIPT
from tests.support.engines.kit import attached, pair, spec
from tests.support.queuekit import GATE, lines, output, runs, submit, tasks, wait
from tests.support.waiting import until

pytestmark = pytest.mark.criu


async def without_its_shell(at):
    view = await at.until(lambda view: any("in the background" in job.note and job.task_of for job in view.jobs))
    return next(job for job in view.jobs if job.task_of)


async def test_a_task_waits_also_after_a_move_and_a_restart_of_the_engine(ash, birch, work):
    await pair(ash, birch)
    line = f"touch began; {GATE.replace('go', 'moved')}; sh -c '({GATE}; echo late) &'"
    job = await submit(ash, work, [line], on="ash")
    await until((work / "began").exists)
    await ash.client.migrate(await runs(ash, (await tasks(ash, job))[0].job), "birch")
    (work / "moved").touch()
    await without_its_shell(ash)
    await birch.revive()
    task = await without_its_shell(ash)
    await ash.client.migrate(task.id, "ash")
    (work / "go").touch()
    assert ((await wait(ash, job)).status, await output(ash, job, 1)) == (0, (b"late\n", b""))


@pytest.mark.parametrize("signum", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)])
async def test_a_task_whose_background_is_cut_short_is_not_done(ash, work, signum):
    job = await submit(ash, work, ["sleep 600 >/dev/null 2>&1 & sleep 600 &"])
    await ash.client.signal((await without_its_shell(ash)).id, signum)
    await wait(ash, job)
    assert [(task.state, task.status) for task in await tasks(ash, job)] == [("cancelled", -signum)]


async def test_a_background_program_that_is_killed_later_fails_its_task(ash, work):
    job = await submit(ash, work, ["sleep 600 & kill -9 $!", f"sh -c '{GATE}; sleep 2; kill -9 $$' &"], at_once=1)
    await without_its_shell(ash)
    (work / "go").touch()
    await wait(ash, job)
    assert [task.status for task in await tasks(ash, job)] == [0, -9]


async def test_a_job_whose_rest_has_no_common_parent_says_why_it_cannot_move(ash, birch, work):
    await pair(ash, birch)
    job = await submit(ash, work, [f"({GATE}; echo late) | cat &"], on="ash")
    with pytest.raises(OmError, match="without a common parent: .*cat"):
        await ash.client.migrate((await without_its_shell(ash)).id, "birch")
    (work / "go").touch()
    assert ((await wait(ash, job)).status, await output(ash, job, 1)) == (0, (b"late\n", b""))


async def test_a_tasks_daemon_delays_no_other_task_and_outlives_its_engine(ash, work):
    daemon = f"setsid sh -c '{GATE}; echo daemon >>log' >/dev/null 2>&1 &"
    job = await submit(ash, work, ["true", daemon, "echo next >>log &"], at_once=1)
    assert ((await wait(ash, job)).status, lines(work / "log")) == (0, ["next"])
    await ash.revive()
    (work / "go").touch()
    await until(lambda: lines(work / "log") == ["next", "daemon"])


async def test_a_batch_script_ends_the_rest_and_names_it(ash, work):
    script = b"#!/bin/sh\nsleep 600 &\nsetsid tail -f /dev/null &\n"
    job = await attached(ash.client.run(replace(spec(SCRIPT, detach=True), script=script)))
    assert (await wait(ash, job)).note == "what it left running was killed: sleep, tail"
