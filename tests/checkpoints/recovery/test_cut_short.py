"""A real job goes on from its checkpoint after a kill, a time limit or a suspension."""

import os
import signal

import pytest

from omcore.checkpoints.recovery.taking import Taker
from omcore.errors import Refused
from omcore.protocol.requests import Resume, Suspend
from omcore.types import CheckpointPolicy, TimeLimit, replace
from tests.support.engines.kit import spec
from tests.support.queuekit import GATE, lines, wait
from tests.support.recoverykit import Job
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.criu]

NOTE = "def note(word):\n    with open('log', 'a') as file: print(word, file=file)"


def pod_of(job):
    return job.at.node.jobs.jobs.running_pod(job.id)


async def test_a_job_outlives_a_sigkill_and_the_death_of_its_shim_until_it_is_dropped(ash, work):
    job = await Job.start(ash, work, "steps = [1]")
    await job.checkpoint()
    os.kill(pod_of(job).root_pid, signal.SIGKILL)
    assert (await wait(ash, job.id)).note.endswith("omview restore sim")
    await job.restore()
    assert await job.do("steps") == "[1]"
    os.kill(pod_of(job).shim_pid, signal.SIGKILL)
    await job.back(2)
    os.kill(pod_of(job).root_pid, signal.SIGKILL)
    await wait(ash, job.id)
    await ash.revive()
    assert len(await ash.client.checkpoints()) == 1
    assert "deleted" in await ash.client.resolve(job.id, "drop")
    await until(lambda: not ash.node.jobs.recovery.keeper.store.entries)
    assert job.home.status == -signal.SIGKILL


async def test_a_checkpoint_from_before_a_suspension_undoes_what_was_written_before_and_after_it(
    ash, work, monkeypatch
):
    job = await Job.start(ash, work, NOTE)
    await job.do("note('kept')")
    await job.checkpoint()
    await job.do("note('before')")
    monkeypatch.setattr(Taker, "obstacle", lambda *_: "is to get no checkpoint")
    await ash.client.suspend(Suspend(job.id))
    await job.protected.tell()
    assert len(await ash.client.checkpoints()) == 1
    with pytest.raises(Refused, match="is suspended"):
        await job.restore()
    await ash.client.resume(Resume(job.id))
    await job.do("note('after'), open('new', 'w').close()")
    await ash.reboot()
    await job.lost()
    await job.restore()
    assert (lines(work / "log"), (work / "new").exists()) == (["kept"], False)


async def test_a_job_goes_on_from_the_moment_at_which_its_time_was_up(ash, work):
    run = spec("sh", "-c", f"echo began >>log; {GATE}", detach=True)
    run = replace(run, name="sim", cwd=str(work), time=TimeLimit(2), checkpoints=CheckpointPolicy(3600))
    job = Job(ash, (await ash.client.start(run)).job)
    assert (await wait(ash, job.id)).status == 124
    await job.restore()
    (work / "go").touch()
    assert ((await wait(ash, job.id)).status, lines(work / "log")) == (0, ["began"])
