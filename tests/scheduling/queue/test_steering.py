"""A list can be held, narrowed, stopped and mended while it runs."""

import signal

import pytest

from omcore.errors import Refused, UsageError
from omcore.types import Resources
from tests.support.engines.kit import pair
from tests.support.queuekit import GATE, lines, output, queue, row, runs, submit, tasks, wait, waits
from tests.support.waiting import until

pytestmark = pytest.mark.criu


async def test_single_tasks_are_cancelled_and_run_again(ash, work):
    job = await submit(ash, work, [f"echo $OMVIEW_TASK >>log; {GATE}"] * 4, retries=3)
    await until(lambda: len(lines(work / "log")) == 2)
    await ash.client.cancel_task(job, 3)
    await ash.client.cancel_task(job, 1)
    await ash.client.signal(await runs(ash, (await tasks(ash, job))[1].job), signal.SIGTERM)
    await until(lambda: row(ash, job).queue.cancelled == 3)
    (work / "go").touch()
    assert (await wait(ash, job)).queue.words == "1/4 done, 3 cancelled"
    for refused in (ash.client.retry, ash.client.cancel_task):
        with pytest.raises(UsageError, match=r"sweep\.4 is done"):
            await refused(job, 4)
    await ash.client.retry(job, 3)
    assert (await wait(ash, job)).queue.words == "2/4 done, 2 cancelled"
    assert sorted(lines(work / "log")) == [*"1234"]


async def test_a_held_list_stays_held_over_a_restart(ash, work):
    job = await submit(
        ash, work, ["true", f"touch began; {GATE}", *(f"touch log.{n}; sleep 600" for n in "abc")], at_once=1
    )
    await until((work / "began").exists)
    assert await ash.client.set_job(job, ("-j", "0")) == "sweep: -j 0 (held)"
    (work / "go").touch()
    await waits(ash, job, "omview job sweep -j 1")
    await ash.revive()
    await wait(ash, await queue(ash, "later", "true", cores=2))
    assert row(ash, job).queue.words == "2/5 done, 3 held"
    await ash.client.set_job(job, ("-j2",))
    await until(lambda: len(list(work.glob("log.*"))) == 2)


async def test_only_its_home_corrects_a_list(ash, birch, work):
    await pair(ash, birch)
    job = await submit(ash, work, ["echo a", "false"])
    await wait(birch, job)
    with pytest.raises(Refused, match="only at its home"):
        await birch.client.correct(job, {2: "echo b"})
    await ash.client.correct(job, {1: "echo x", 2: "echo b"})
    assert [task.command for task in await tasks(ash, job)] == ["echo a", "echo b"]


async def test_a_retry_prefers_another_node(ash, birch, work):
    await pair(ash, birch)
    job, nodes = await submit(ash, work, ["false"]), set()
    for _ in range(2):
        await wait(ash, job)
        nodes.add((await tasks(ash, job))[0].node)
        await ash.client.retry(job)
    assert nodes == {"ash", "birch"}


@pytest.mark.parametrize(("env", "threads"), [((), 2), (("OMP_NUM_THREADS=7", "OMVIEW_TASK=99"), 7)])
async def test_a_task_knows_its_number_and_its_cores(ash, work, env, threads):
    job = await submit(ash, work, ["echo $OMVIEW_TASK $OMP_NUM_THREADS"] * 6, env=env, queue=Resources(2))
    await wait(ash, job)
    assert [(await output(ash, job, n))[0] for n in range(1, 7)] == [b"%d %d\n" % (n, threads) for n in range(1, 7)]
