"""A process is traced while it leaves its job.  That must not be remembered as an obstacle of the job."""

import asyncio
import sys

import pytest

from omcore.moves.parts.leaver import Leaver
from omcore.types import Movable
from tests.forwarding.kit import POOL
from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, job

pytestmark = MARKS


@pytest.mark.parametrize("begins", long_except(("before", "during"), "before"))
async def test_an_inspection_that_outlasts_a_departure_is_not_kept(root, ash, birch, monkeypatch, begins):
    preflight = ash.node.jobs.preflight
    look, replace = preflight.look, Leaver.replace
    begun, traced, seen, left = (asyncio.Event() for _ in range(4))

    async def slow_look(*words, **named):
        begun.set()
        await traced.wait()
        result = await look(*words, **named)
        seen.set()
        await left.wait()
        return result

    async def replace_when_seen(leaver):
        traced.set()
        await seen.wait()
        await replace(leaver)

    async def inspect(whole):
        if begins == "during":
            await traced.wait()
        return await preflight._look(whole, glance=True)

    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        workers = await made.workers()
        await until(lambda: preflight._looked and not preflight._looking)
        await preflight._look(made.id)
        monkeypatch.setattr(preflight, "look", slow_look)
        monkeypatch.setattr(Leaver, "replace", replace_when_seen)
        inspection = asyncio.create_task(inspect(made.id))
        if begins == "before":
            await begun.wait()
        await made.send(workers[0], "birch")
        left.set()
        assert (await inspection).movable is not Movable.YES
        assert preflight._looked[made.id].movable is Movable.YES
        assert await preflight._look(made.id) is preflight._looked[made.id]
        assert await made.end() == (0, [])
