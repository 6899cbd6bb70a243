"""Jobs move, freeze or go to the disk for a waiting job or for the machine's owner, and lose nothing."""

import asyncio
import signal
import sys
import time

import pytest

from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.types import CheckpointPolicy, Resources, replace
from tests.support.engines.kit import pair, spec
from tests.support.queuekit import (
    GATE,
    lines,
    nothing_is_reserved,
    output,
    queue,
    row,
    runs,
    submit,
    tasks,
    wait,
    waits,
)
from tests.support.savedkit import start
from tests.support.tiers import long_except
from tests.support.waiting import until
from tests.support.workers import kit as workers

pytestmark = [pytest.mark.criu]
long = pytest.mark.long
COUNT = f"""exec {sys.executable} -Suc 'import os, time
print(0)
open("began", "w").close()
n = 0
while not os.path.exists("go"): print(n := n + 1); time.sleep(0.05)'"""


async def counted_once(at, work, job):
    (work / "go").touch()
    assert (await wait(at, job)).status == 0
    for task in await tasks(at, job):
        numbers = list(map(int, (await output(at, job, task.number))[0].split()))
        assert (task.runs, numbers) == (1, list(range(max(1, len(numbers)))))


def states(at, job):
    return sorted(one.state_word for one in at.node.jobs.jobs.home_views() if one.task_of == job)


async def reclaim(at):
    hour = time.localtime().tm_hour
    await at.client.set_node(at.config.name, ("lend", f"{(hour + 3) % 24}-{(hour + 4) % 24}"))


async def lend(at):
    await at.client.set_node(at.config.name, ("lend", "always"))


async def frozen(at, job, yes=True):
    pid = at.node.jobs.copies[job].root_pid()
    await until(lambda: all(procfs.state(one) in "TZ" for one in tree(pid)) == yes)


@long
@pytest.mark.smoke
async def test_a_small_job_moves_so_that_a_large_one_fits(ash, birch):
    await pair(ash, birch)
    small = [await runs(ash, await queue(ash, node, on=node)) for node in ("ash", "birch")]
    large = await runs(ash, await queue(ash, "large", cores=2))
    await until(lambda: {row(ash, job).node for job in small} == {3 - row(ash, large).node})
    assert [at.node.jobs.reservations.reserved() for at in (ash, birch)] == [Resources(2)] * 2


async def test_one_task_is_suspended_for_an_urgent_job_and_resumes_before_the_next_starts(ash, work):
    job = await submit(ash, work, [COUNT] * 3)
    await until(lambda: states(ash, job) == ["running"] * 2)
    urgent = await runs(ash, await queue(ash, "urgent", wishes=("priority", "5")))
    await until(lambda: states(ash, job) == ["running", "suspended"])
    assert row(ash, job).queue.words == "0/3 done, 1 running, 1 suspended"
    await ash.revive()
    await until(lambda: any("lacks" in one.note for one in ash.node.jobs.jobs.home_views() if one.suspended))
    await ash.client.signal(urgent, signal.SIGKILL)
    await until(lambda: states(ash, job) == ["running"] * 2)
    await counted_once(ash, work, job)
    await nothing_is_reserved(ash)


async def test_a_task_that_made_way_before_its_first_checkpoint_outlives_a_power_failure(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.checkpoints.recovery.protected.FIRST_S", 3600.0)
    job = await submit(ash, work, [f"touch {name}; {GATE}" for name in "ab"], checkpoints=CheckpointPolicy(3600))
    await until(lambda: (work / "a").exists() and (work / "b").exists())
    urgent = await runs(ash, await queue(ash, "urgent", wishes=("priority", "5")))
    (home,) = (home for home in ash.node.jobs.homes.values() if home.suspended)
    with monkeypatch.context() as patch:
        patch.setattr(ash.node.jobs.recovery.taker, "obstacle", lambda job: "is slow")  # the next one comes too late
        await ash.client.signal(urgent, signal.SIGKILL)
        await until(lambda: ash.node.jobs.jobs.running_pod(home.id) and not home.launching)
        await ash.reboot()
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0
    assert sorted((task.runs, task.job == home.id) for task in await tasks(ash, job)) == [(1, True), (2, False)]


@long
async def test_a_locked_job_does_not_make_way(ash):
    await ash.client.lock(locked := await runs(ash, await queue(ash, "locked", cores=2)), True)
    urgent = await queue(ash, "urgent", wishes=("priority", "5"))
    await ash.until(lambda view: any("is locked" in event.text for event in view.events))
    assert [row(ash, job).state_word for job in (locked, urgent)] == ["running", "waiting"]


@long
async def test_guests_move_or_are_suspended_for_the_owner_and_return(ash, birch, work, monkeypatch):
    monkeypatch.setattr("omcore.scheduling.queue.lending.LEAVE_AFTER_S", 1.0)
    await pair(ash, birch)
    await runs(ash, await queue(ash, "own", on="ash"))
    job = await submit(ash, work, [COUNT] * 2, on="birch")
    plain = (await ash.client.start(spec("sleep", "600", on="birch", detach=True))).job
    await until(lambda: states(ash, job) == ["running"] * 2)
    await reclaim(birch)
    await until(lambda: not birch.node.jobs.jobs.roots() and states(ash, job) == ["running", "suspended"])
    assert row(ash, plain).node == 1
    late = await waits(ash, await queue(ash, "late", on="birch"), "birch is lent only")
    await lend(birch)
    await runs(ash, late)
    await until(lambda: len(birch.node.jobs.jobs.roots()) == 2 and states(ash, job) == ["running"] * 2)
    await counted_once(ash, work, job)


WATCHFUL = """
import ctypes, select, signal, subprocess, threading
seen, (r, w), ep = [], os.pipe(), select.epoll()
ep.register(r)
child = subprocess.Popen(["sleep", "600"])
for number in (signal.SIGCONT, signal.SIGCHLD, signal.SIGUSR1):
    signal.signal(number, lambda number, _: seen.append(number))
wait = lambda: seen.append(ctypes.CDLL(None).epoll_wait(ep.fileno(), ctypes.create_string_buffer(16), 1, -1))
threading.Thread(target=wait, daemon=True).start()
"""


@pytest.mark.parametrize("end", long_except(["lend", "engine"], "lend"))
async def test_a_frozen_guest_does_not_notice(ash, birch, work, end):
    await pair(ash, birch)
    job = await start(ash, work, WATCHFUL, on="birch")
    await ash.client.lock(job.id, True)
    await reclaim(birch)
    await frozen(birch, job.id)
    await ash.until(lambda view: view.jobs[0].state_word == "frozen")
    asked = asyncio.create_task(job.do("seen, os.waitpid(child.pid, os.WNOHANG | os.WUNTRACED | os.WCONTINUED)"))
    if end == "engine":
        pid = birch.node.jobs.copies[job.id].root_pid()
        await birch.client.close()
        await birch.node.close()
        await until(lambda: procfs.state(pid) == "S")
        await birch.reopen()
        await frozen(birch, job.id)
    await lend(birch)
    assert await asked == "([], (0, 0))"
    await ash.until(lambda view: view.jobs[0].state_word == "running")


@long
async def test_a_frozen_guest_takes_signals_and_a_stopped_one_stays_stopped(ash, birch, work):
    await pair(ash, birch)
    run = replace(spec("sh", "-c", f"trap 'exit 6' TERM; echo x >>log; {GATE}", on="birch", detach=True), cwd=str(work))
    ending, stopped = [(await ash.client.start(run)).job for _ in "12"]
    await until(lambda: len(lines(work / "log")) == 2)
    await ash.client.lock(stopped, True)
    await ash.client.signal(stopped, signal.SIGSTOP)
    await reclaim(birch)
    await until(lambda: all(copy.paused for copy in birch.node.jobs.copies.values()))
    await ash.client.signal(ending, signal.SIGTERM)
    assert (await wait(ash, ending)).status == 6
    (work / "go").touch()
    await lend(birch)
    await until(lambda: not birch.node.jobs.copies[stopped].paused)
    await birch.node.jobs.copies[stopped].pod.system_v()
    await frozen(birch, stopped)
    await ash.client.signal(stopped, signal.SIGCONT)
    assert (await wait(ash, stopped)).status == 0


async def test_workers_are_frozen_and_go_home(ash, birch, work, monkeypatch):
    monkeypatch.setattr("omcore.scheduling.queue.lending.LEAVE_AFTER_S", 3.0)
    await pair(ash, birch)
    async with workers.job(ash, work, "pools.py", "pool", "fork") as made:
        for pid in await made.workers(2):
            await made.send(pid, "birch")
        await reclaim(birch)
        for part in ash.node.jobs.jobs.parts_of(made.id):
            await frozen(birch, part.id)
        await until(lambda: not birch.node.jobs.jobs.roots())
        assert await made.end() == (0, ["exact"])


test_workers_are_frozen_and_go_home.pytestmark = [mark.mark for mark in (long, *workers.MARKS)]
