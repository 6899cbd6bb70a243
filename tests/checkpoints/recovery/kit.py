"""Power failures, and what a restart says about the job's files."""

from __future__ import annotations

from pathlib import Path

import pytest

from omcore.errors import Refused
from tests.support.engines.kit import Engine
from tests.support.recoverykit import Job


async def power_failure(job: Job) -> None:
    await job.at.reboot()
    await job.lost()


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
