"""Short tasks share a job.  Each still runs once, with its own result, and leaves nothing to the next."""

import signal

import pytest

from omcore.protocol.messages import NextTask, TaskDone
from omcore.types import OutputFiles, TimeLimit, replace
from tests.support.engines.kit import pair
from tests.support.queuekit import GATE, batch, batch_rows, lines, nothing_is_reserved, output, row, submit, tasks, wait
from tests.support.waiting import until

pytestmark = pytest.mark.criu
long = pytest.mark.long


@pytest.fixture(autouse=True)
def _short_on_any_machine(monkeypatch):
    monkeypatch.setattr("omcore.scheduling.queue.series.SHORT_S", 60.0)


def counting(count):
    """Each has a file of its own, since a list that appends to one would stay on one node."""
    return [f"echo {n} >>log.{n}; cat; echo out{n}; echo err{n} >&2" for n in range(1, count + 1)]


def counted(work):
    return [line for path in work.glob("log.*") for line in lines(path)]


async def each_ran_once(at, job, work, count):
    assert (await wait(at, job)).status == 0
    assert sorted(map(int, counted(work))) == list(range(1, count + 1))
    assert [(task.state, task.status, task.runs) for task in await tasks(at, job)] == [("done", 0, 1)] * count
    for n in range(1, count + 1):
        assert await output(at, job, n) == (b"out%d\n" % n, b"err%d\n" % n)


def intercept(engine, wanted):
    """Keep the first message for which `wanted` holds from this engine."""
    caught, received = [], engine.node.jobs.received

    def network(sender, message):
        if caught or not wanted(message):
            received(sender, message)
        else:
            caught.append(message)

    engine.node.jobs.received = network
    return caught


def is_order(message):
    return isinstance(message, NextTask) and message.task


async def test_many_tasks_take_few_jobs(ash, birch, work):
    await pair(ash, birch)
    job = await submit(ash, work, counting(120))
    await each_ran_once(ash, job, work, 120)
    found = await tasks(ash, job)
    assert {task.node for task in found if not task.job} == {"ash", "birch"}
    assert len({task.job for task in found}) < 60
    await nothing_is_reserved(ash, birch)


async def test_a_task_inherits_nothing_from_the_one_before(ash, work):
    look = "ls /run/x 2>&1; cat /proc/sysvipc/shm; grep -l sleep /proc/[0-9]*/comm; ls /proc/self/fd; pwd; umask"
    daemon = "setsid sleep 600 >/dev/null 2>&1 &"
    leave = ["touch /run/x", "ipcmk -M 1 >/dev/null", daemon, "cd /; umask 7; exec 0<&- 1>&-"]
    job = await submit(ash, work, [line for one in ("true", *leave) for line in (look, one, look)], at_once=1)
    assert (await wait(ash, job)).status == 0
    assert len({await output(ash, job, n) for n in range(1, 16) if n % 3 != 2}) == 1


async def test_failures_and_long_output_belong_to_their_own_task(ash, work):
    unusual = ["echo a; exit 3", "echo b; kill -9 0", "seq 99999"]
    job = await submit(ash, work, [line for one in unusual for line in ("echo 1", "echo 2", one)], at_once=1)
    await wait(ash, job)
    assert [task.status for task in await tasks(ash, job)] == [0, 0, 3, 0, 0, -9, 0, 0, 0]
    wanted = b"a\n", b"b\n", b"".join(b"%d\n" % n for n in range(1, 100000))
    assert [(await output(ash, job, n))[0] for n in range(1, 10)] == [x for w in wanted for x in (b"1\n", b"2\n", w)]


async def test_a_long_task_after_short_ones_is_an_ordinary_job(ash, birch, work):
    await pair(ash, birch)
    slow = f"echo before; {GATE}; echo after"
    job = await submit(ash, work, [*counting(4), slow, "true"], at_once=1, on="ash")
    view = await ash.until(lambda view: "sweep.5" in [one.name for one in view.jobs])
    task = next(one for one in view.jobs if one.name == "sweep.5")
    await ash.revive()
    await until(lambda: row(ash, task.id).state_word == "running")
    assert (row(ash, task.id).name, row(ash, task.id).command[-1]) == ("sweep.5", slow)
    await ash.client.migrate(task.id, "birch")
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0
    assert ((await tasks(ash, job))[4].node, await output(ash, job, 5)) == ("birch", (b"before\nafter\n", b""))


async def test_no_job_is_ever_shown_for_two_tasks(ash, work):
    job, shown = await submit(ash, work, counting(60)), set()
    while row(ash, job).status is None:
        shown |= {(task.job, f"sweep.{task.number}") for task in await tasks(ash, job) if task.job}
        shown |= {(one.id, one.name) for one in ash.node.jobs.jobs.home_views()}
    assert len(shown) == len(dict(shown)) > 2


@pytest.mark.parametrize("lost", [TaskDone, NextTask])
@pytest.mark.parametrize("then", ["", *(pytest.param(one, marks=long) for one in ("home", "runner", "power"))])
async def test_a_lost_message_neither_skips_nor_repeats_a_task(ash, birch, work, lost, then):
    await pair(ash, birch)
    caught = intercept(birch, is_order) if lost is NextTask else intercept(ash, lambda one: isinstance(one, lost))
    job = await submit(ash, work, counting(12), at_once=1, on="birch")
    await until(lambda: caught)
    if then:
        await {"home": ash.revive, "runner": birch.revive, "power": ash.reboot}[then]()
    await each_ran_once(ash, job, work, 12)
    await nothing_is_reserved(ash, birch)


@long
async def test_messages_that_come_twice_repeat_no_task(ash, work):
    def twice(sender, message, received=ash.node.jobs.received):
        for _ in range(1 + isinstance(message, TaskDone | NextTask)):
            received(sender, message)

    ash.node.jobs.received = twice
    await each_ran_once(ash, await submit(ash, work, counting(12)), work, 12)


@long
async def test_only_a_jobs_runner_can_report_its_task(ash, birch, work):
    await pair(ash, birch)

    def forged(sender, message, received=ash.node.jobs.received):
        if isinstance(message, TaskDone):
            received(birch.node.me, replace(message, out=b"forged"))
        received(sender, message)

    ash.node.jobs.received = forged
    await each_ran_once(ash, await submit(ash, work, counting(12), on="ash"), work, 12)


@long
async def test_a_killed_list_calls_no_task_done_that_has_not_run(ash, work):
    caught = intercept(ash, is_order)
    job = await submit(ash, work, counting(500), at_once=1)
    await until(lambda: caught)
    await ash.client.signal(job, signal.SIGTERM)
    assert (await wait(ash, job)).queue.cancelled
    assert {str(task.number) for task in await tasks(ash, job, "done")} <= set(counted(work))


async def shared_jobs(at, job):
    """Count the tasks whose job has gone on to another."""
    return sum(not task.job for task in await tasks(at, job))


async def test_tasks_that_fail_or_print_much_share_a_job_too(ash, work):
    kinds = ["echo bad >&2; exit 3", "seq 20000", "true"]
    job = await submit(ash, work, kinds * 4, at_once=1)
    assert (await wait(ash, job)).queue.failed == 4
    found = [(task.state, task.status, task.error) for task in await tasks(ash, job)]
    assert found == [("failed", 3, "bad"), ("done", 0, ""), ("done", 0, "")] * 4
    assert {(await output(ash, job, n))[0] for n in (2, 5, 8, 11)} == {b"".join(b"%d\n" % n for n in range(1, 20001))}
    assert await shared_jobs(ash, job) > 6


async def test_a_short_task_that_fails_gets_its_retries(ash, work):
    job = await submit(ash, work, ["true", "true", "exit 3", "true"], at_once=1, retries=2)
    await wait(ash, job)
    assert [(task.status, task.runs) for task in await tasks(ash, job)] == [(0, 1), (0, 1), (3, 3), (0, 1)]


async def test_each_short_task_has_its_own_output_files(ash, birch, work):
    await pair(ash, birch)
    given = [f"echo out{n}; echo err{n} >&2; exit {n == 5:d}" for n in range(1, 10)]
    job = await submit(ash, work, given, at_once=1, on="birch", output=OutputFiles("%a/%N.out", "%a.err"))
    await wait(ash, job)
    for n in range(1, 10):
        assert (lines(work / f"{n}/birch.out"), lines(work / f"{n}.err")) == ([f"out{n}"], [f"err{n}"])
        assert await output(ash, job, n) == (b"out%d\n" % n, b"err%d\n" % n)
    assert [task.error for task in await tasks(ash, job, "failed")] == ["err5"]
    assert await shared_jobs(ash, job) > 4


async def test_each_task_of_an_array_has_its_own_variables_and_script(ash, work):
    script = "echo $INDEX $OMVIEW_TASK $(wc -l <$0); echo >>$0; test $INDEX != 15"
    files, indexes = OutputFiles("out.%a"), tuple(range(11, 20))
    made = await batch(ash, work, script, output=files, indexes=indexes, at_once=1, variables=("INDEX=%a",))
    await wait(ash, made.job)
    assert [lines(work / f"out.{n}") for n in indexes] == [[str(n), str(n - 10), "2"] for n in indexes]
    assert [row.index for row in await batch_rows(ash) if row.state == "failed"] == [15]
    assert await shared_jobs(ash, made.job) > 4


@long
async def test_a_time_limit_counts_from_the_start_of_each_task(ash, work):
    job = await submit(ash, work, [*["sleep 0.4"] * 7, "sleep 600", "true"], at_once=1, time=TimeLimit(1.5))
    await wait(ash, job)
    assert [task.status for task in await tasks(ash, job)] == [*[0] * 7, 124, 0]
    assert await shared_jobs(ash, job) > 1


@long
async def test_a_new_engine_knows_the_files_of_the_task_that_a_job_runs(ash, work):
    job = await submit(ash, work, ["true"] * 4 + [f"echo mine; {GATE}", "true"], at_once=1, output=OutputFiles("%a"))
    await until(lambda: lines(work / "5"))
    await ash.revive()
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0
    assert (await output(ash, job, 5))[0] == b"mine\n"
