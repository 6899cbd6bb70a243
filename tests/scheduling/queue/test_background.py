"""A task lasts as long as its programs in the background, and what omview kills is named."""

import signal

import pytest

from omcore.errors import OmError
from tests.support.engines.kit import pair, until
from tests.support.queuekit import GATE, lines, output, queue, runs, submit, tasks, wait

pytestmark = pytest.mark.criu


async def without_its_shell(at):
    view = await at.until(lambda view: any("programs in the background" in job.why_not for job in view.jobs))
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
    task = await without_its_shell(birch)
    with pytest.raises(OmError, match="its shell has ended"):
        await ash.client.migrate(task.id, "ash")
    (work / "go").touch()
    assert ((await wait(ash, job)).status, await output(ash, job, 1)) == (0, (b"late\n", b""))


@pytest.mark.parametrize("signum", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)])
async def test_a_task_whose_background_is_cut_short_is_not_done(ash, work, signum):
    job = await submit(ash, work, ["sleep 600 >/dev/null 2>&1 &"])
    await ash.client.signal((await without_its_shell(ash)).id, signum)
    await wait(ash, job)
    assert [(task.state, task.status) for task in await tasks(ash, job)] == [("cancelled", -signum)]


async def test_a_background_program_that_is_killed_later_fails_its_task(ash, work):
    job = await submit(ash, work, ["sleep 600 & kill -9 $!", f"sh -c '{GATE}; kill -9 $$' &"], at_once=1)
    await without_its_shell(ash)
    (work / "go").touch()
    await wait(ash, job)
    assert [task.status for task in await tasks(ash, job)] == [0, -9]


async def test_what_is_killed_at_the_end_is_named(ash, work):
    killed = "what it left running was killed: sleep"
    single = await queue(ash, "single", "sh", "-c", "sleep 600 >/dev/null 2>&1 &")
    job = await submit(ash, work, ["true", "setsid sleep 600 &", "echo next >log &"], at_once=1)
    await wait(ash, job), await wait(ash, single)
    await ash.revive()
    assert ((await wait(ash, single)).note, (await wait(ash, job)).note) == (killed, f"task 2: {killed}")
    assert ([task.note for task in await tasks(ash, job)], lines(work / "log")) == (["", killed, ""], ["next"])
