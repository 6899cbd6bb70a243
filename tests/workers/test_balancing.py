"""The balancer takes workers whose calls are cheap beside their work, and no others."""

import asyncio
import sys
from functools import partial

import pytest

from omcore.adoption import balancer_rules
from omcore.scheduling.driver import busy_processes, chatty_workers
from tests.io.enginekit import meet, until
from tests.io.test_balancing_parts import balanced
from tests.workers.kit import MARKS, again_in_a_moment, job

pytestmark = MARKS
POOL = """
import multiprocessing, os, sys, time
def task(seconds):
    until = time.process_time() + seconds
    while time.process_time() < until:
        if sys.argv[2:]:
            with places:
                sum(range(20))
    return os.getpid(), not os.path.exists(f"/proc/{main}")
main = os.getpid()
places = multiprocessing.Semaphore(9)
with multiprocessing.get_context("fork").Pool(3) as pool:
    print(*(f"worker {one.pid}" for one in multiprocessing.active_children()), sep="\\n", flush=True)
    while not os.path.exists("stop"):
        seconds = 0.0002 if os.path.exists("shorter") else float(sys.argv[1])
        for pid, away in set(pool.map(task, [seconds] * int(0.03 / seconds + 12), 1)):
            print("away" if away else "here", pid, flush=True)
"""


@pytest.fixture(autouse=True)
def soon(monkeypatch):
    monkeypatch.setattr(busy_processes, "LEAST_CPU_S", 0.3)
    monkeypatch.setattr(chatty_workers, "COUNT_S", 2.0)
    monkeypatch.setattr(chatty_workers, "LEAST_CALLS", 200)


async def test_workers_with_long_tasks_leave(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        await made.workers()
        await balanced(birch, 0.0)
        await balanced(ash, 6.0)
        await until(lambda: "away" in made.said)
        assert await made.end() == (0, [])


@pytest.mark.long
async def test_they_return_when_their_tasks_get_short(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        parts = [ash.node.jobs.homes[await made.send(pid, "birch")] for pid in await made.workers(3)]
        await balanced(birch, 0.0)
        (made.place / "shorter").touch()
        await until(lambda: any(part.runner == ash.node.me and not part.moving for part in parts))
        assert await made.end() == (0, [])


@pytest.mark.long
@pytest.mark.parametrize("words", [["0.001"], ["0.1", "takes a semaphore all the time"]])
async def test_workers_that_talk_much_stay(root, ash, birch, words):
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, *words) as made:
        await made.workers()
        await balanced(ash, 6.0)
        known = ash.node.balancer._processes
        await until(lambda: [one.why_stays for one in known._known.values()].count(balancer_rules.TALKS) >= 2)
        assert await made.end() == (0, [])
        assert "away" not in made.said


@pytest.mark.long
async def test_workers_that_talk_all_the_time_move_together(root, ash, birch):
    """Each makes a call in the very moment in which it is resumed."""
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        workers = await made.workers(3)
        parts = [await made.send(pid, "birch") for pid in workers]
        (made.place / "shorter").touch()
        for to in ("ash", "birch") * 3:
            await asyncio.gather(*(again_in_a_moment(partial(ash.client.migrate, part, to)) for part in parts))
            await made.works_away(workers[0])
        assert await made.end() == (0, [])
