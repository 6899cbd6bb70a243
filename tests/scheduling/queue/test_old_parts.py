"""A task never runs again beside a part of its earlier run, unless a person is wrong; and then it says so."""

import os
import signal

import pytest

from tests.support.engines.faults import lost
from tests.support.engines.kit import pair
from tests.support.queuekit import lines, row, runs_through, submit, tasks, wait
from tests.support.waiting import until

pytestmark = [pytest.mark.criu, pytest.mark.slow]
long = pytest.mark.long


async def with_silent_part(ash, birch, work):
    """Return a list whose task has a part on birch, which is silent, and the jobs of that task and that part."""
    await pair(ash, birch)
    (work / "part.sh").write_text("echo $$ >pid; echo run >>log; test -e go || { sleep 600 & wait; }")
    job = await submit(ash, work, ["sh part.sh & wait"], on="ash", retries=1)
    await until(lambda: lines(work / "log") and ash.node.jobs.queue.entries[job].running)
    (task,) = await tasks(ash, job)
    await ash.client.move_part(task.job, int(lines(work / "pid")[0]), "birch")
    (part,) = ash.node.jobs.jobs.parts_of(task.job)
    (work / "go").touch()
    await birch.close()
    await lost(ash, "birch")
    return job, task.job, part.id


async def interrupted(ash, birch, work):
    """Return such a list when the rest of its task has been lost."""
    job, run, _ = await with_silent_part(ash, birch, work)
    os.kill(ash.node.jobs.copies[run].pod.shim_pid, signal.SIGKILL)
    await until(lambda: row(ash, job).stalled or lines(work / "log")[1:])
    assert lines(work / "log") == ["run"]
    assert "omview resolve all off birch" in row(ash, job).note
    return job


@long
async def test_a_task_waits_until_its_old_part_has_been_killed(ash, birch, work):
    job = await interrupted(ash, birch, work)
    await birch.reopen()
    assert await runs_through(ash, job)
    assert lines(work / "log") == ["run", "run"]


async def test_a_task_fails_when_a_part_turns_up_whose_node_was_said_to_be_off(ash, birch, work):
    job = await interrupted(ash, birch, work)
    await ash.client.resolve(job, "off", "birch")
    assert await runs_through(ash, job)
    await birch.reopen()
    await until(lambda: row(ash, job).queue.failed)
    assert "old copy of sweep.1 on birch has run after the restart" in (await tasks(ash, job))[0].note
    await until(lambda: not any(copy.root_pid() for copy in birch.node.jobs.copies.values()))


@long
async def test_a_list_that_waits_for_an_old_part_can_be_cancelled(ash, birch, work):
    job = await interrupted(ash, birch, work)
    await ash.client.send_signal(job, signal.SIGTERM)
    assert (await wait(ash, job)).queue.cancelled == 1
    await birch.reopen()


@long
async def test_a_task_does_not_run_again_beside_a_part_that_was_only_given_up(ash, birch, work):
    job, _, part = await with_silent_part(ash, birch, work)
    await until(lambda: ash.node.jobs.homes[part].hearing.silent_s is not None)
    await ash.client.resolve(part, "drop")
    assert ((await wait(ash, job)).queue.failed, lines(work / "log")) == (1, ["run"])
    assert "may still run on birch" in (await tasks(ash, job))[0].note
    await birch.reopen()
