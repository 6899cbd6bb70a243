"""A move held to a rate: it takes its time, says how far it is, and ends well or at once."""

import asyncio
import sys

import pytest

from omcore.errors import MigrationError, UsageError
from omcore.types import JobId, Pace
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.trees import files_below

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.shares_engines,
]
HOLDER = "import os; data = os.urandom(6 << 20); print('up', flush=True); __import__('time').sleep(1000)"


async def grown(engine: Engine) -> JobId:
    """A job whose memory its node has measured."""
    job = await attached(engine.client.run(spec(sys.executable, "-c", HOLDER, detach=True)))
    await engine.until(lambda view: any(one.id == job and (one.rss_bytes or 0) > 6 << 20 for one in view.jobs))
    return job


@pytest.mark.long
async def test_slow_move_shows_its_progress_and_ends_well(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await grown(ash)
    seen: set[int] = set()

    async def watch() -> None:
        async for view in ash.client.snapshots():
            seen.update(move.bytes_done for move in view.moves if move.bytes_done < move.bytes_total)

    watching = asyncio.create_task(watch())
    moved = await ash.client.migrate(job, "birch", pace=Pace(rate=8 << 20, compress="off"))
    watching.cancel()
    assert moved.ok
    assert moved.freeze_s is not None
    assert moved.freeze_s > 0.3
    assert len(seen - {0}) >= 2
    await ash.client.signal(job, 9)


async def test_cancel_ends_the_stream_in_its_middle(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await grown(ash)
    moving = asyncio.create_task(ash.client.migrate(job, "birch", pace=Pace(rate=256 << 10)))
    async with asyncio.timeout(30):
        async for view in ash.client.snapshots():
            if any(0 < move.bytes_done < move.bytes_total for move in view.moves):
                break
        await ash.client.cancel_move(job)
        with pytest.raises(MigrationError):
            await moving  # the whole would have taken half a minute
    await ash.until(lambda view: any(each.id == job and each.node == view.nodes[0].number for each in view.jobs))
    async with asyncio.timeout(20):
        while True:
            if not files_below(ash.places.images, ".img") and not files_below(birch.places.images, ".img"):
                break
            await asyncio.sleep(0)
    await ash.client.signal(job, 9)


async def test_rate_that_would_never_end_is_refused(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec("sleep", "1000", detach=True)))
    for pace in (Pace(rate=1), Pace(rate=-1), Pace(compress="gzip")):
        with pytest.raises(UsageError):
            await ash.client.migrate(job, "birch", pace=pace)
    await ash.client.signal(job, 9)
