"""Power failures, and what a restart says about the job's files."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest

from omcore.errors import Refused
from omcore.pods.control.pod import Pod
from omcore.types import CheckpointPolicy, Restart, replace
from tests.support import savedkit
from tests.support.engines.kit import Engine
from tests.support.recoverykit import Job


async def power_failure(job: Job) -> None:
    await job.at.reboot()
    await job.lost()


async def without_a_log(engine: Engine, cwd: Path, setup: str, restart: Restart = "ask") -> Job:
    """A job whose calls are not trapped at its first checkpoint, which has no undo log, as under an older shim."""
    job = await savedkit.start(engine, cwd, setup)
    job.home.meta = replace(job.home.meta, checkpoints=CheckpointPolicy(3600, restart))
    engine.node.jobs.jobs.homes_store.save(job.home.meta)
    with mock.patch.object(Pod, "record", mock.AsyncMock(return_value=None)):
        await job.checkpoint()
    return job


def aside(engine: Engine, path: Path) -> bytes:
    (kept,) = engine.places.state.glob(f"set-aside/*{path}")
    return kept.read_bytes()


async def listed(job):
    (one,) = await job.at.client.checkpoints()
    return one


async def refused(job, match, **wish):
    """The listing, a dry run and the restart give the same reason; returns the hint."""
    with pytest.raises(Refused, match=match):
        await job.restore(dry=True, **wish)
    with pytest.raises(Refused, match=match) as raised:
        await job.restore(**wish)
    if not wish:
        one = await listed(job)
        assert one.goes_on == ()
        assert raised.value.hint.removeprefix("birch says: ") in one.why_not
    return raised.value.hint
