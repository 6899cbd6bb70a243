"""A task with checkpoints resumes or starts again, and never both."""

import os
import signal

import pytest

from omcore.errors import Refused
from omcore.protocol.requests import Restore
from omcore.types import CheckpointPolicy
from tests.support.queuekit import GATE, lines, row, submit, tasks, wait
from tests.support.waiting import until

pytestmark = [pytest.mark.criu, pytest.mark.slow]


async def with_checkpoint(at, work):
    """Return a list of one task, and the job of that task."""
    policy = CheckpointPolicy(3600, "ask")
    job = await submit(at, work, [f"echo began >>log; {GATE}"], checkpoints=policy)
    await until(lambda: lines(work / "log"))
    (task,) = await tasks(at, job)
    await at.client.checkpoint(task.job)
    return job, task.job


async def no_checkpoint_is_left(at):
    await until(lambda: not at.node.jobs.recovery.keeper.store.entries)


async def test_a_lost_task_waits_as_stalled_and_then_resumes(ash, work):
    job, run = await with_checkpoint(ash, work)
    for again in (ash.reboot, ash.revive):
        await again()
        await until(lambda: row(ash, job).stalled)
    assert "omview restore sweep.1" in row(ash, job).note
    await ash.client.restore(Restore(run))
    (work / "go").touch()
    assert ((await wait(ash, job)).status, lines(work / "log")) == (0, ["began"])
    await no_checkpoint_is_left(ash)


async def test_a_cancelled_list_leaves_no_lost_task(ash, work):
    job, _ = await with_checkpoint(ash, work)
    await ash.reboot()
    await until(lambda: row(ash, job).stalled)
    await ash.client.send_signal(job, signal.SIGTERM)
    assert (await wait(ash, job)).queue.cancelled == 1
    await no_checkpoint_is_left(ash)


async def test_a_killed_task_is_restored_into_its_list_or_else_started_again(ash, work):
    job, run = await with_checkpoint(ash, work)

    async def kill():
        await until(lambda: ash.node.jobs.jobs.running_pod(run))
        os.kill(ash.node.jobs.jobs.running_pod(run).root_pid, signal.SIGKILL)
        assert (await wait(ash, job)).queue.failed == 1

    await kill()
    await ash.client.restore(Restore(run))
    assert (row(ash, job).queue.running, row(ash, job).queue.failed) == (1, 0)
    await kill()
    await ash.client.retry(job)
    await no_checkpoint_is_left(ash)
    with pytest.raises(Refused, match="no checkpoint"):
        await ash.client.restore(Restore(run))
    await until(lambda: len(lines(work / "log")) == 2)
    await ash.client.send_signal(job, signal.SIGKILL)
