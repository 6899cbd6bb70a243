"""Screen 8 shows what a job has used, and draws its life."""

import pytest

from omcore.types import Life, replace
from omcore.types.use import Mark, Point
from tests.support import demo
from tests.support.appkit import running, shows, text

GIB = 1 << 30
TESTS = next(job for job in demo.with_queue().jobs if job.name == "tests")
ENDED = replace(TESTS, started_at=demo.NOW - 900, age_s=600.0, cpu_s=1200.0, peak_bytes=3 * GIB, cwd="/work/fit")
LIFE = Life(tuple(Point(60.0 * n, 120.0 * n, GIB * (1 + n % 3)) for n in range(1, 11)), (Mark(300, "quince"),))


@pytest.mark.parametrize("size", [(80, 24), (200, 55)])
async def test_an_ended_job_has_a_graph_with_its_move(size):
    client = demo.DemoClient(demo.view(jobs=(ENDED,)))
    client.lives[ENDED.id] = LIFE
    async with running(client, "8", size=size) as (app, pilot):
        await shows(app, pilot, "quince")
        assert all(word in text(app) for word in ("CPU %", "Memory", "▴", "10 min", "at most 3.0 GiB"))
        await pilot.press("enter")
        await shows(app, pilot, "directory  /work/fit")
