"""A node with many sleeping jobs looks at them less often, and still misses nothing that they do."""

import math
import signal

import pytest

from omcore.engine.node import job_manager, node
from omcore.host.sensors import job_trees
from tests.support.engines.kit import attached, pair, spec
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]

SLEEPER = "trap 'while :; do :; done' USR1; (trap '' USR1; sleep 999) & wait"


@pytest.fixture
async def sleeper(ash, monkeypatch):
    for module in (job_manager, job_trees):
        monkeypatch.setattr(module, "FEW_JOBS", 0)
    monkeypatch.setattr(node, "IDLE_TASKS", math.inf)  # other tests keep the machine busy
    job = await attached(ash.client.run(spec("sh", "-c", SLEEPER, detach=True)))
    await until(lambda: ash.node.jobs.asleep)
    return job


async def test_a_job_that_wakes_is_measured_and_not_overrated(ash, sleeper):
    usage = ash.node.jobs.jobs.usage
    await ash.client.signal(sleeper, signal.SIGUSR1)
    await until(lambda: usage.of(sleeper).cpu_percent)
    assert usage.of(sleeper).cpu_percent < 200
    assert not ash.node.jobs.asleep


@pytest.mark.long
@pytest.mark.criu
@pytest.mark.parametrize(("event", "here", "away"), [("start", 2, 0), ("move", 0, 1), ("end", 0, 0)])
async def test_the_pause_ends_at_once(ash, birch, sleeper, monkeypatch, event, here, away):
    await pair(ash, birch)
    monkeypatch.setattr(node, "IDLE_PERIOD_S", 10**6)
    await until(lambda: ash.node.jobs.asleep)
    if event == "start":
        await attached(ash.client.run(spec("sleep", "999", detach=True)))
    elif event == "move":
        await ash.client.migrate(sleeper, "birch")
    else:
        await ash.client.signal(sleeper, signal.SIGKILL)
    await until(lambda: (ash.node.sample.jobs_here, ash.node.sample.jobs_away) == (here, away))
