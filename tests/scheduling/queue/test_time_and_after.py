"""Output files, time limits and dependencies."""

import asyncio
import signal
import time
from types import SimpleNamespace

import pytest

from omcore.errors import CommandNotExecutable, UsageError
from omcore.jobs.start import JobStarter
from omcore.protocol.requests import Resume, Suspend
from omcore.types import OutputFiles, Resources, TimeLimit, replace
from tests.support.engines.kit import ended, pair, spec
from tests.support.queuekit import GATE, lines, queue, row, runs, submit, tasks, wait, waits
from tests.support.waiting import until

pytestmark = [pytest.mark.criu]


def ran_s(at, job):
    return at.node.jobs.homes[job].meta.clock.ran_s_at(time.time())


async def clock_stands(at, job):
    await until(lambda: not at.node.jobs.homes[job].meta.clock.since)
    return ran_s(at, job)


async def test_output_and_errors_reach_one_file_in_their_order(ash, work):
    (work / "log").write_text("old\n")
    script = "echo a; echo b >&2; echo c; head -c 300M /dev/zero"
    job = await queue(ash, "one", "sh", "-c", script, cwd=str(work), output=OutputFiles("log"))
    assert (await wait(ash, job)).output == f"{work}/log"
    with (work / "log").open("rb") as file:
        assert (file.read(7), file.seek(0, 2)) == (b"a\nb\nc\n\0", (300 << 20) + 6)
    (work / "log").unlink()


async def test_each_task_has_its_own_file(ash, work):
    job = await submit(ash, work, [f"echo {n}" for n in range(1, 13)], output=OutputFiles("out/%2a.txt"))
    await wait(ash, job)
    assert {path.name: path.read_text() for path in (work / "out").iterdir()} == {
        f"{n:02}.txt": f"{n}\n" for n in range(1, 13)
    }


async def test_a_job_does_not_start_without_its_file(ash, work):
    (work / "file").touch()
    files = OutputFiles("file/log")
    with pytest.raises(CommandNotExecutable, match="output cannot be written to file/log"):
        await ash.client.start(replace(spec("touch", "ran", detach=True), cwd=str(work), output=files))
    failed = await wait(ash, await queue(ash, "one", "touch", "ran", cwd=str(work), output=files))
    assert (failed.status, "cannot be written" in failed.note, (work / "ran").exists()) == (126, True, False)


async def test_the_limit_sends_sigterm_and_then_sigkill_also_across_a_restart(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.scheduling.queue.time_limits.GRACE_S", 2.0)
    script = f'trap "echo term >>log" TERM; {GATE}'
    job = await queue(ash, "deaf", "sh", "-c", script, cwd=str(work), time=TimeLimit(1))
    await until(lambda: lines(work / "log"))
    await ash.revive()
    view = await wait(ash, job)
    assert (view.status, view.timed_out, view.cancelled, lines(work / "log")) == (124, True, False, ["term"])
    assert (view.note, ash.node.jobs.homes[job].end.status) == ("it has reached its time limit", -signal.SIGKILL)


async def test_the_time_that_a_task_takes_to_start_does_not_count(ash, work, monkeypatch):
    start, started = JobStarter._start_here, {}

    async def noting(self, job, *others):
        await start(self, job, *others)
        started[job] = time.time()

    monkeypatch.setattr(JobStarter, "_start_here", noting)
    await submit(ash, work, [GATE], time=TimeLimit(600))
    await until(lambda: started)
    ((job, at),) = started.items()
    await until(lambda: not ash.node.jobs.homes[job].launching)
    assert ash.node.jobs.homes[job].meta.clock.since >= at


async def test_a_task_that_exits_with_0_at_its_limit_has_failed(ash, work):
    job = await submit(ash, work, [f'trap "exit 0" TERM; {GATE}', "true"], time=TimeLimit(2))
    await wait(ash, job)
    assert [(task.state, task.status, task.note) for task in await tasks(ash, job)] == [
        ("failed", 124, "it has reached its time limit"), ("done", 0, "")
    ]  # fmt: skip


async def test_the_clock_stands_while_a_job_is_stopped_frozen_or_suspended(ash, birch):
    await pair(ash, birch)
    job = await runs(ash, await queue(ash, "long", on="birch", time=TimeLimit(500)))
    home, hour = ash.node.jobs.homes[job], time.localtime().tm_hour
    await ash.client.signal(job, signal.SIGSTOP)
    await clock_stands(ash, job)
    await ash.client.signal(job, signal.SIGCONT)
    await until(lambda: home.meta.clock.since)
    await birch.client.set_node("birch", ("lend", f"{(hour + 3) % 24}-{(hour + 4) % 24}"))
    await clock_stands(ash, job)
    assert home.streams.paused
    await birch.client.set_node("birch", ("lend", "always"))
    await until(lambda: home.meta.clock.since)
    await ash.client.suspend(Suspend(job))
    before = await clock_stands(ash, job)
    await ash.reboot()
    assert 0 < ran_s(ash, job) == before
    await ash.client.resume(Resume(job))
    await until(lambda: ran_s(ash, job) > before)


async def test_the_night_in_which_its_home_sleeps_does_not_count(ash, monkeypatch):
    job = await runs(ash, await queue(ash, "long", time=TimeLimit(500)))
    home = ash.node.jobs.homes[job]
    await until(lambda: home.meta.clock.since)
    morning = SimpleNamespace(time=lambda: time.time() + 8 * 3600)
    monkeypatch.setattr("omcore.scheduling.queue.time_limits.time", morning)
    await until(lambda: home.meta.ending or home.meta.clock.since > time.time())
    assert (home.meta.ending, home.meta.clock.ran_s_at(morning.time()) < 100) == (None, True)


async def test_a_chain_waits_through_a_reboot_and_is_cancelled_by_a_failure(ash, work):
    async def after(name, script, *jobs):
        return await queue(ash, name, "sh", "-c", f"echo {name} >>log; {script}", cwd=str(work), after=jobs)

    # Both tasks run twice, on one file.
    sweep = await submit(ash, work, [f"echo x >>began; {GATE}; echo task >>log"] * 2, retries=1)
    await until(lambda: len(lines(work / "began")) == 2)  # the kit's reboot spares a pod that is still starting
    plot = await waits(ash, await after("plot", "exit 3", sweep), "it waits for sweep to succeed")
    send = await waits(ash, await after("send", "true", sweep, plot), "sweep and 1 more")
    last = await submit(ash, work, ["echo last >>log"], "last", after=(send,))
    await ash.reboot()
    (work / "go").touch()
    assert (await wait(ash, last)).note == "it was cancelled, because send did not succeed"
    assert (row(ash, send).cancelled, row(ash, send).note) == (True, "it was cancelled, because plot did not succeed")
    assert lines(work / "log") == ["task", "task", "plot"]
    assert (await wait(ash, await after("late", "true", sweep))).status == 0
    with pytest.raises(UsageError, match="not known on ash"):
        await after("never", "true", "0" * 32)


async def test_a_retried_list_waits_again_for_the_one_before_it(ash, work):
    first = await submit(ash, work, [f"test -e fixed && {GATE}"], "first")
    second = await submit(ash, work, ["true"], "second", after=(first,))
    assert (await wait(ash, second)).cancelled
    (work / "fixed").touch()
    await ash.client.retry(first)
    await ash.client.retry(second)
    await waits(ash, second, "it waits for first")
    (work / "go").touch()
    assert (await wait(ash, second)).status == 0


async def test_a_second_stage_is_retried_after_the_first_and_each_step_is_named(ash, work):
    first = await submit(ash, work, [f"test -e fixed && {GATE}"], "first")
    plot = await queue(ash, "plot", "sh", "-c", "echo plot >>log", cwd=str(work), after=(first,))
    assert (await wait(ash, plot)).cancelled
    with pytest.raises(UsageError, match="plot comes after first, which did not succeed") as refusal:
        await ash.client.retry(plot)
    assert refusal.value.hint.endswith("omview retry first")
    (work / "fixed").touch()
    assert (await ash.client.retry(first)).endswith("omview retry plot")
    assert await ash.client.retry(plot) == "plot is queued again."
    await waits(ash, plot, "it waits for first")
    with pytest.raises(UsageError, match="still in the queue"):
        await ash.client.retry(plot)
    (work / "go").touch()
    assert ((await wait(ash, plot)).status, lines(work / "log")) == (0, ["plot"])


async def test_a_job_in_the_foreground_waits_for_one_that_was_not_queued(ash, work):
    for status, expected in ((0, 0), (1, -signal.SIGTERM)):
        first = await ash.client.start(replace(spec("sh", "-c", f"sleep 1; exit {status}", detach=True)))
        stream = ash.client.run(replace(spec("true"), queue=Resources(1), after=(first.job,)))
        async with asyncio.timeout(60):
            assert await ended(stream) == expected
