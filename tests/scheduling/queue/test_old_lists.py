"""Every list is kept for its 30 days, although only the latest are in memory."""

import time
from types import SimpleNamespace

import pytest

from omcore.errors import UsageError
from omcore.scheduling.queue.lists import old_entries
from omview.cli.connect import view_with, whole_view
from omview.cli.find import find_task
from tests.support.engines.kit import pair
from tests.support.queuekit import output, submit, wait
from tests.support.waiting import until

pytestmark = pytest.mark.criu


async def test_an_old_list_leaves_memory_but_is_read_and_retried_from_any_node(ash, birch, work, monkeypatch):
    monkeypatch.setattr(old_entries, "KEEP_LOADED", 1)
    await pair(ash, birch)
    jobs = [(await wait(ash, await submit(ash, work, [f"echo {n}; test -e ok"], f"case{n}"))).id for n in range(4)]
    await ash.node.jobs.queue.old.tidy()
    await ash.reboot()
    assert list(ash.node.jobs.queue.entries) == jobs[3:]
    assert {job.id for job in (await whole_view(ash.client)).jobs if job.queue} == set(jobs)
    await birch.until(lambda view: [job.id for job in view.jobs if job.queue] == jobs[3:])
    await until(lambda: birch.node.context.is_up(ash.node.me))
    for n, engine in enumerate((ash, birch)):
        job, number = find_task(await view_with(engine.client, f"case{n}.1"), f"case{n}.1")
        assert (job.status, await output(engine, job.id, number)) == (1, (b"%d\n" % n, b""))
    (work / "ok").touch()
    await ash.client.retry(jobs[2])
    assert (await wait(ash, jobs[2])).status == 0
    await ash.reboot()
    assert (await wait(ash, jobs[2])).status == 0


async def test_a_list_is_deleted_when_its_time_is_over(ash, work, monkeypatch):
    job = (await wait(ash, await submit(ash, work, ["echo a"]))).id
    await until(lambda: ash.node.jobs.queue.entries[job].settings.ended)
    now = time.time()
    monkeypatch.setattr(old_entries, "time", SimpleNamespace(time=lambda: now + 29 * 86400))
    await ash.node.jobs.queue.old.tidy()
    assert await output(ash, job, 1) == (b"a\n", b"")
    now += 2 * 86400
    await ash.node.jobs.queue.old.tidy()
    with pytest.raises(UsageError, match="no such job"):
        await output(ash, job, 1)
