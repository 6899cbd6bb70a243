"""Ended work keeps what it has used, counted once, wherever and in however many pieces it has run."""

import signal
import sys

import pytest

from omcore.engine.node import job_manager
from omcore.errors import Refused
from omcore.protocol import requests
from omcore.types import Resources, TimeLimit, replace
from omview.cli import logs
from tests.support.adoptkit import Shell
from tests.support.engines.kit import pair, spec
from tests.support.queuekit import queue, row, submit, tasks, wait
from tests.support.recoverykit import Job
from tests.support.waiting import until

pytestmark = [pytest.mark.criu]
MIB = 1 << 20
STAGES = """
import os, sys, time
for stage in sys.argv[1:]:
    kept, end = bytearray(b"x") * (int(stage.split("-")[1]) << 20), time.process_time() + 0.4
    while time.process_time() < end:
        pass
    del kept
    open(f"at-{stage}", "w").close()
    while not os.path.exists(stage):
        time.sleep(0.1)
open(f"used-{sys.argv[1]}", "w").write(str(time.process_time()))
"""


def stages(work, *names):
    """A command that computes with NAME-MIB in each stage, and then waits for a file of that name."""
    (work / "stages.py").write_text(STAGES)
    return f"{sys.executable} -S stages.py {' '.join(names)}"


async def reaches(work, stage):
    await until((work / f"at-{stage}").exists)


def own_count(work, *firsts):
    return sum(float((work / f"used-{first}").read_text()) for first in firsts)


async def test_moves_a_suspension_and_a_new_engine_neither_lose_time_nor_count_it_twice(ash, birch, work):
    await pair(ash, birch)
    job = await queue(ash, "sim", "sh", "-c", f"{stages(work, 'a-90', 'b-1', 'c-1')}; exit 3", cwd=str(work), on="ash")
    await reaches(work, "a-90")
    await ash.client.migrate(job, "birch")
    (work / "a-90").touch()
    await reaches(work, "b-1")
    await ash.client.migrate(job, "ash")
    await ash.client.suspend(requests.Suspend(job))
    await ash.client.resume(requests.Resume(job))
    await ash.revive()
    (work / "b-1").touch()
    (work / "c-1").touch()
    ended = await wait(ash, job)
    assert (ended.reason, ended.cwd) == ("ended with status 3", str(work))
    assert not [item.data async for item in ash.client.logs(job)]
    assert ended.cpu_s == pytest.approx(own_count(work, "a-90"), abs=0.2)
    assert 90 * MIB < ended.peak_bytes < 130 * MIB
    assert ended.ended_at - ended.started_at == pytest.approx(ended.age_s)
    life = await ash.client.life(job)
    assert [mark.node for mark in life.marks][:2] == ["birch", "ash"]
    assert life.points[-1].cpu_s == ended.cpu_s
    await ash.again()
    assert (row(ash, job).cpu_s, row(ash, job).peak_bytes) == (ended.cpu_s, ended.peak_bytes)
    assert await ash.client.life(job) == life


async def test_a_job_counts_its_part_and_its_orphan_once(ash, birch, work):
    await pair(ash, birch)
    part, orphan = stages(work, "a-1", "b-60"), stages(work, "c-1")
    script = f"touch c-1; ({orphan} &); until test -s used-c-1; do sleep 0.2; done; {part} & echo $! >pid; wait"
    job = (await ash.client.start(replace(spec("bash", "-c", script, detach=True), cwd=str(work)))).job
    await reaches(work, "a-1")
    await ash.client.move_part(job, int((work / "pid").read_text()), "birch")
    (work / "a-1").touch()
    (work / "b-60").touch()
    ended = await wait(ash, job)
    assert ended.cpu_s == pytest.approx(own_count(work, "a-1", "c-1") + 0.1, abs=0.25)
    assert ended.peak_bytes > 60 * MIB


@pytest.mark.long
async def test_work_that_a_restart_has_lost_still_counts(ash, birch, work):
    await pair(ash, birch)
    job = await Job.start(ash, work, "import time", on="birch")
    await job.checkpoint()
    await job.do("all(iter(lambda: time.process_time() < 1, False))")
    await until(lambda: (job.home.use.cpu_s or 0) > 0.95)
    await birch.reboot()
    await job.back()
    await ash.client.send_signal(job.id, signal.SIGKILL)
    assert 0.95 < (await wait(ash, job.id)).cpu_s < 2.5


@pytest.mark.long
async def test_an_adopted_program_brings_what_it_has_used(ash, birch, work):
    await pair(ash, birch)
    shell = Shell(work)
    try:
        pid = await shell.run(f"sh -c 'echo ready $$; exec {stages(work, 'a-90', 'b-1')}'")
        await reaches(work, "a-90")
        job = (await ash.client.adopt(pid, "birch")).job
        (work / "a-90").touch()
        (work / "b-1").touch()
        ended = await wait(ash, job)
    finally:
        shell.close()
    assert ended.cpu_s == pytest.approx(own_count(work, "a-90"), abs=0.2)
    assert ended.peak_bytes > 90 * MIB


async def test_short_tasks_that_share_a_job_have_their_own_figures(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.scheduling.queue.series.SHORT_S", 60.0)
    (work / "a-80").touch()
    job = await submit(ash, work, ["true", "true", stages(work, "a-80"), "true", "exit 4"], at_once=1)
    ended, found = await wait(ash, job), await tasks(ash, job)
    assert any(not task.job for task in found)
    large = found.pop(2)
    assert large.cpu_s == pytest.approx(own_count(work, "a-80"), abs=0.1)
    assert large.peak_bytes > 80 * MIB > 2 * max(task.peak_bytes for task in found)
    assert all(0 < task.cpu_s < 0.1 and task.ended >= task.started for task in found)
    assert [task.reason for task in found[-2:]] == ["ended well", "ended with status 4"]
    assert ended.queue.needs.peak_bytes == ended.peak_bytes == large.peak_bytes
    await ash.again()
    assert row(ash, job).cpu_s == pytest.approx(large.cpu_s + sum(task.cpu_s for task in found))


async def test_a_retry_asks_for_what_it_is_told_unless_no_node_has_that(ash, work):
    lines = ["test $OMP_NUM_THREADS = 2"]
    job = await submit(ash, work, lines, queue=Resources(1, 10 * MIB), time=TimeLimit(100))
    assert (await wait(ash, job)).status == 1
    with pytest.raises(Refused, match="No node"):
        await ash.client.retry(job, mem_bytes=1 << 50)
    assert (row(ash, job).request, row(ash, job).status) == (Resources(1, 10 * MIB), 1)
    assert "2 cores and 20 MiB" in await ash.client.retry(job, 1, cores=2, mem_bytes=20 * MIB, time_s=200)
    ended = await wait(ash, job)
    assert (ended.status, ended.request, ended.limit_s) == (0, Resources(2, 20 * MIB), 200)
    task = ash.node.jobs.homes[(await tasks(ash, job))[0].job].view()
    assert (task.request, task.limit_s) == (ended.request, 200)


async def test_the_output_of_a_single_job_can_be_read_on_another_node_also_when_only_its_result_is_left(
    ash, birch, monkeypatch
):
    async def printed(last_bytes=0):
        return b"".join([item.data async for item in logs._polled(birch.client, job, True, last_bytes)])

    await pair(ash, birch)
    job = await queue(ash, "count", "seq", "50000", on="ash")
    whole = b"".join(b"%d\n" % n for n in range(1, 50001))
    ended = await wait(birch, job)
    assert await printed() == whole
    monkeypatch.setattr(job_manager, "KEEP_ENDED", 0)
    await until(lambda: not ash.node.jobs.homes)
    assert (await printed(), await printed(6)) == (whole, b"50000\n")
    assert (await ash.node.jobs.queue.results.view_of(job)).cpu_s == ended.cpu_s
