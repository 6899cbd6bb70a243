"""Screen 8 shows what a job has used, and draws its life."""

import pytest

from omcore.protocol.requests import JobOutput
from omcore.types import JobState, Life, replace
from omcore.types.use import Mark, Point
from tests.support import demo
from tests.support.appkit import running, shows, text

GIB = 1 << 30
TESTS = next(job for job in demo.with_queue().jobs if job.name == "tests")
ENDED = replace(TESTS, started_at=demo.NOW - 900, age_s=600.0, cpu_s=1200.0, peak_bytes=3 * GIB, cwd="/data/fit")
LIFE = Life(tuple(Point(60.0 * n, 120.0 * n, GIB * (1 + n % 3)) for n in range(1, 11)), (Mark(300, "quince"),))


@pytest.mark.parametrize("size", [(80, 24), (200, 55)])
async def test_an_ended_job_has_a_graph_with_its_move(size):
    client = demo.DemoClient(demo.view(jobs=(ENDED,)))
    client.lives[ENDED.id] = LIFE
    async with running(client, "8", size=size) as (app, pilot):
        await shows(app, pilot, "quince")
        assert all(word in text(app) for word in ("CPU %", "Memory", "▴", "10 min", "at most 3.0 GiB"))
        await pilot.press("enter")
        await shows(app, pilot, "directory  /data/fit")


async def test_a_small_terminal_has_both_the_graph_and_the_output():
    async def output(*_, **__):
        return JobOutput(((0, b"last words\n"), (0, b""), (0, b"")), ended=True)

    client = demo.DemoClient(demo.view(jobs=(replace(ENDED, status=-9),)))
    client.lives[ENDED.id], client.output = LIFE, output
    async with running(client, "8", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "quince")
        await shows(app, pilot, "Output of tests")


async def test_the_row_of_a_lost_job_has_its_peak_and_its_end():
    lost = replace(ENDED, state=JobState.LOST, status=None, ended_at=demo.NOW - 300)
    async with running(demo.DemoClient(demo.view(jobs=(lost,))), "8") as (app, pilot):
        await shows(app, pilot, "× tests")
        row = next(line for line in text(app).splitlines() if "× tests" in line)
        assert "3.0G" in row
        assert " at " in row
