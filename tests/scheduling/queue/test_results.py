"""The results of queued jobs stay, however many follow."""

import asyncio
import time

import pytest

from omcore.engine.node import job_manager
from omcore.scheduling.queue import result_store
from omcore.scheduling.queue.store import QueueStore
from omcore.types import JobState, JobView
from omview.cli.connect import view_with, whole_view
from omview.cli.find import find_job
from tests.support.engines.kit import pair
from tests.support.queuekit import queue, wait
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def result(at, name):
    job = find_job(await view_with(at.client, name), name)
    return job.status, b"".join([item.data async for item in at.client.logs(job.id)])


@pytest.mark.criu
@pytest.mark.parametrize("count", [5, pytest.param(1000, marks=[pytest.mark.long, pytest.mark.timeout(1800)])])
async def test_all_results_are_there_after_a_restart(ash, monkeypatch, count):
    monkeypatch.setattr(job_manager, "KEEP_ENDED", min(job_manager.KEEP_ENDED, count // 5))
    jobs = [await queue(ash, f"s{n}", "sh", "-c", f"echo {n}; exit {n % 3}") for n in range(count)]
    await until(lambda: not ash.node.jobs.queue.entries, 60 + count)
    async with asyncio.timeout(60):
        assert len([found async for found in ash.client.watch(*jobs)][-1]) == count
    await until(lambda: len(ash.node.jobs.homes) == job_manager.KEEP_ENDED)
    await ash.reboot()
    assert {job.id for job in (await whole_view(ash.client)).jobs} == set(jobs)
    assert [await result(ash, f"s{n}") for n in range(count)] == [(n % 3, b"%d\n" % n) for n in range(count)]


@pytest.mark.criu
async def test_a_name_means_the_newest_job_on_every_node(ash, birch, monkeypatch):
    await pair(ash, birch)
    jobs = [(await wait(ash, await queue(ash, "exp", "seq", last))).id for last in ("1", "50000", "2")]
    assert await result(ash, "exp") == (0, b"1\n2\n")
    monkeypatch.setattr(job_manager, "KEEP_ENDED", 0)
    await until(lambda: not ash.node.jobs.homes)
    assert await result(ash, "exp") == (0, b"1\n2\n")
    assert await result(ash, jobs[1][:8]) == (0, b"".join(b"%d\n" % n for n in range(1, 50001)))
    assert find_job(await view_with(birch.client, "exp"), "exp").id == jobs[2]
    assert (await wait(birch, jobs[0])).status == 0


async def test_the_oldest_successes_make_room_and_other_users_lose_nothing(tmp_path):
    store, now, size = QueueStore(tmp_path), time.time(), result_store.LEAST_BYTES
    for at, (job, uid, status) in enumerate([("a", 2, 0), ("b", 1, 3), ("c", 1, 0), ("d", 1, 0), ("e", 1, 0)]):
        view = JobView(job, job, (), "", 1, 1, 0, JobState.ENDED, status=status, ended_at=now + at)
        await result_store.keep(store, uid, view, [(0, 0, bytes(2 * size))], 6 * size)
    assert [job.id for job in await result_store.listed(store, "")] == [*"abde"]
    assert await result_store.output_after(store, "c", 0, -1) is None
    await result_store.expire(store, now + 3.5)
    assert [job.id for job in await result_store.listed(store, "")] == ["e"]
    store.close()


async def test_without_a_quota_a_result_costs_the_same_after_many(tmp_path):
    store, steps = QueueStore(tmp_path), []
    store.connection().set_progress_handler(lambda: steps.append(None), 1)
    costs = []
    for number in range(40):
        view = JobView(f"{number:02}", "job", (), "", 1, 1, 0, JobState.ENDED, status=0, ended_at=1.0)
        steps.clear()
        await result_store.keep(store, 1, view, (), None)
        costs.append(len(steps))
    store.close()
    assert costs[-1] == costs[5]
