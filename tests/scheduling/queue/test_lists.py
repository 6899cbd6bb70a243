"""The engine keeps a list: no line is lost, and none that has finished runs again."""

import signal

import pytest

from omcore.client.metrics import render
from omcore.errors import Refused, UsageError
from omcore.protocol.codec import CHUNK
from tests.support.engines.kit import pair
from tests.support.queuekit import (
    GATE,
    lines,
    nothing_is_reserved,
    output,
    row,
    runs_through,
    submit,
    tasks,
    wait,
    waits,
)
from tests.support.waiting import until

pytestmark = pytest.mark.criu
long = pytest.mark.long


@pytest.mark.smoke
async def test_each_result_is_kept_and_only_failed_lines_run_again(ash, work):
    commands = ["echo once >>log; echo grün; echo e >&2", "echo x >>log; test -e ok", "mkdir d && kill -9 $$; true"]
    job = await submit(ash, work, [*commands, "seq 50000", f"head -c {CHUNK} /dev/zero"], retries=2)
    assert ((end := await wait(ash, job)).status, end.queue.words) == (1, "4/5 done, 1 failed")
    await ash.reboot()
    found = [(task.command, task.state, task.status, task.runs, task.node) for task in await tasks(ash, job)]
    results = ("done", 0, 1), ("failed", 1, 3), ("done", 0, 2)
    assert found[:3] == [(command, *result, "ash") for command, result in zip(commands, results, strict=True)]
    assert await output(ash, job, 1) == ("grün\n".encode(), b"e\n")
    assert await output(ash, job, 4) == (b"".join(b"%d\n" % n for n in range(1, 50001)), b"")
    assert await output(ash, job, 5) == (bytes(CHUNK), b"")
    view = await ash.client.snapshot()
    assert [one.name for one in view.jobs] == ["sweep"]
    assert f'state="done",user="{end.user}"}} 4.0'.encode() in render(view.nodes, view.jobs)[0]
    (work / "ok").touch()
    assert "1 task is queued" in await ash.client.retry(job)
    assert (await wait(ash, job)).status == 0
    assert sorted(lines(work / "log")) == ["once", *"xxxx"]


@pytest.mark.parametrize(("failure", "again"), [pytest.param("revive", 0, marks=long), ("reboot", 2)])
async def test_only_the_tasks_that_died_with_the_home_run_again(ash, birch, work, failure, again):
    await pair(ash, birch)
    commands = [f"echo {n} >>began; {GATE if n > 2 else ':'}; echo {n} >>ended; echo {n}" for n in range(1, 11)]
    job = await submit(ash, work, commands)
    await until(lambda: len(lines(work / "began")) == 6 and row(ash, job).queue.done == 2)
    await until(lambda: set(ash.node.jobs.queue.entries[job].running) == {3, 4, 5, 6})
    ash.node.jobs.queue.stop()  # a real power failure leaves no time to start more
    await getattr(ash, failure)()
    (work / "go").touch()
    assert await runs_through(birch, job)
    assert sorted(map(int, lines(work / "ended"))) == list(range(1, 11))
    assert len(lines(work / "began")) == sum(task.runs for task in await tasks(birch, job)) == 10 + again
    assert [int((await output(birch, job, n))[0]) for n in range(1, 11)] == list(range(1, 11))
    await nothing_is_reserved(ash, birch)


@long
async def test_a_task_that_is_ended_for_a_shutdown_runs_again(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.scheduling.driver.job_fates.farewell", lambda *_: "in other words")
    job = await submit(ash, work, [f"{trap}; echo x >>log; {GATE}" for trap in (":", "trap 'exit 75' TERM HUP", ":")])
    await until(lambda: len(lines(work / "log")) == 2)
    await ash.node.drain.end_all()
    await ash.reboot()
    (work / "go").touch()
    assert await runs_through(ash, job)
    assert [task.runs for task in await tasks(ash, job)] == [2, 2, 1]


async def test_a_killed_list_says_which_lines_remain(ash, work):
    job = await submit(ash, work, ["echo 1 >>log", f"touch began; {GATE}", "echo 3 >>log"], at_once=1, retries=5)
    await until((work / "began").exists)
    await ash.client.signal(job, signal.SIGTERM)
    assert (await wait(ash, job)).queue.words == "1/3 done, 2 cancelled"
    (work / "go").touch()
    await ash.client.retry(job)
    assert ((await wait(ash, job)).status, lines(work / "log")) == (0, ["1", "3"])


@long
async def test_a_node_that_cannot_start_them_uses_up_no_lines(ash, work):
    job = await waits(ash, await submit(ash, work / "later", ["true"] * 5), "could not start on ash")
    (work / "later").mkdir()
    assert (await wait(ash, job)).status == 0
    assert [task.runs for task in await tasks(ash, job)] == [1] * 5


@long
async def test_a_long_list_is_taken_whole_or_not_at_all(ash, work):
    commands = [f"echo {n} >>log; exec sleep 600" for n in range(20_000)]
    with pytest.raises(UsageError, match="Command 20001 is longer"):
        await submit(ash, work, [*commands, "x" * (1 << 17)])
    await ash.revive()
    assert ((await ash.client.snapshot()).jobs, lines(work / "log")) == ((), [])
    job = await submit(ash, work, commands)
    assert [task.command for task in await tasks(ash, job)] == commands
    await until(lambda: len(lines(work / "log")) == 2)
    assert len(ash.node.jobs.homes) == 2


@long
async def test_a_result_waits_for_a_full_disk(ash, work):
    job = await submit(ash, work, [f"echo x >>log; {GATE}; seq 99999"])
    await until(lambda: lines(work / "log"))
    (db := ash.node.jobs.queue._store.connection()).execute("pragma max_page_count = 1")
    (work / "go").touch()
    await until(lambda: "disk is full" in row(ash, job).note)
    db.execute("pragma max_page_count = 100000")
    assert ((await wait(ash, job)).status, lines(work / "log")) == (0, ["x"])
    assert (await output(ash, job, 1))[0].endswith(b"\n99999\n")


@long
@pytest.mark.parametrize(("at", "words"), [(0, "not a database"), (63, "newer omview")])
async def test_a_file_that_cannot_be_read_is_left_alone(ash, work, at, words):
    await wait(ash, await submit(ash, work, ["true"]))
    await ash.close()
    data = bytearray((path := ash.places.state / "queue.db").read_bytes())
    data[at] = 9
    path.write_bytes(data)
    await ash.reopen()
    assert words in "".join((await ash.client.snapshot()).warnings)
    with pytest.raises(Refused, match=words):
        await submit(ash, work, ["true"])
    assert path.read_bytes() == data
