"""Work that omview has ended, lost or not surely started is never done, and runs again only where that is allowed."""

import asyncio
import os
import signal

import pytest

from omcore.errors import UsageError
from omcore.host.linux import systemd
from omcore.jobs.home.home_job import HomeJob
from omcore.pods.control.pod import Pod
from omcore.protocol import messages
from omcore.protocol.requests import SteerBatch
from omcore.types import JobState, OutputFiles, TimeLimit
from tests.support.engines.faults import lose
from tests.support.engines.kit import pair
from tests.support.queuekit import GATE, batch, batch_until, lines, queue, row, runs_through, submit, tasks, wait
from tests.support.recoverykit import Job
from tests.support.waiting import until

pytestmark = pytest.mark.criu
long = pytest.mark.long

QUITS = f"trap 'exit 0' TERM INT; echo run >>log; {GATE}"
HANDLER = f"touch told; {GATE}; echo saved >>log; exit"
SAVES = f"""sh -c "trap '{HANDLER}' TERM; echo run >>log; while :; do sleep 0.05; done"; :"""


def shim_of(engine):
    return next(copy.pod.shim_pid for copy in engine.node.jobs.copies.values() if copy.pod)


async def began(work, runs=1):
    await until(lambda: len(lines(work / "log")) == runs)


@pytest.fixture
def held_start(monkeypatch):
    """Holds the first start between its record and the call to its shim.  Gives the events `reached` and `go`."""
    start, reached, go = Pod.start, asyncio.Event(), asyncio.Event()

    async def held(*arguments, **options):
        if not reached.is_set():
            reached.set()
            await go.wait()
        return await start(*arguments, **options)

    monkeypatch.setattr(Pod, "start", held)
    return reached, go


# -- told to end


@pytest.mark.parametrize("what", ["list", "task"])
async def test_a_killed_task_that_exits_with_0_is_cancelled(ash, work, what):
    job = await submit(ash, work, [QUITS], retries=3)
    after = await queue(ash, "plot", "touch", "plot", cwd=str(work), after=(job,))
    await began(work)
    await (ash.client.signal(job, signal.SIGTERM) if what == "list" else ash.client.cancel_task(job, 1))
    assert (await wait(ash, job)).status == 1
    assert [(task.state, task.status) for task in await tasks(ash, job)] == [("cancelled", -signal.SIGTERM)]
    assert ((await wait(ash, after)).cancelled, (work / "plot").exists()) == (True, False)
    assert "1 task is queued" in await ash.client.retry(job)
    await began(work, 2)


async def test_a_killed_job_that_exits_with_0_is_cancelled_also_after_a_reboot(ash, work):
    job = await queue(ash, "one", "sh", "-c", QUITS, cwd=str(work))
    await began(work)
    await ash.client.signal(job, signal.SIGINT)
    await wait(ash, job)
    await ash.reboot()
    view = row(ash, job)
    assert (view.status, view.cancelled, view.note) == (-signal.SIGINT, True, "it was cancelled")


@pytest.mark.parametrize(("signum", "status"), [(signal.SIGHUP, 0), pytest.param(signal.SIGTERM, -15, marks=long)])
async def test_a_job_can_outlive_sighup_but_not_sigterm(ash, work, monkeypatch, signum, status):
    monkeypatch.setattr("omcore.jobs.home.home_job.OUTLIVED_S", 0.0)
    job = await queue(ash, "one", "sh", "-c", f"trap '' TERM HUP; echo run >>log; {GATE}", cwd=str(work))
    await began(work)
    await ash.client.signal(job, signum)
    await until(lambda: not (home := ash.node.jobs.homes[job]).terminal.signalled and home.streams.heard)
    ash.node.jobs.homes[job].tick(ash.node.context.now())
    (work / "go").touch()
    assert (await wait(ash, job)).status == status


async def test_a_batch_job_that_exits_with_0_at_a_shutdown_has_lost_its_node(ash, work):
    for rerun in (True, False):
        await batch(ash, work, QUITS, rerun=rerun)
    await began(work, 2)
    await ash.node.drain.end_all()
    await ash.reboot()
    (work / "go").touch()
    assert [(row.reason, row.runs) for row in await batch_until(ash, "done", "failed")] == [("", 2), ("node", 1)]


async def test_the_next_engine_knows_that_a_task_was_told_to_end_for_a_shutdown(ash, work):
    job = await submit(ash, work, [f"trap 'touch told' TERM; echo run >>log; {GATE}"])
    await began(work)
    ending = asyncio.create_task(ash.node.drain.end_all())
    await until((work / "told").exists)
    ending.cancel()
    await ash.revive()
    (work / "go").touch()
    assert await runs_through(ash, job)
    assert lines(work / "log") == ["run", "run"]


async def test_a_short_task_that_exits_with_0_at_a_shutdown_is_not_done(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.scheduling.queue.series.SHORT_S", 60.0)
    next_task, told = Pod.next_task, []

    async def telling(pod, order):
        if order.task and not told:
            told.append(order.task)
            next(copy for copy in ash.node.jobs.copies.values() if copy.pod is pod).note_shutdown("")
        return await next_task(pod, order)

    monkeypatch.setattr(Pod, "next_task", telling)
    job = await submit(ash, work, ["true"] * 12, at_once=1)
    assert (await wait(ash, job)).status == 0
    assert [task.runs for task in await tasks(ash, job) if task.runs > 1] == [2]


async def test_a_task_that_systemd_ends_with_its_engine_runs_again(ash, work, monkeypatch):
    job = await submit(ash, work, [QUITS])
    await began(work)
    monkeypatch.setattr(systemd, "BOOTED", work)
    monkeypatch.setattr(systemd, "_ask", lambda *_: "stopping")
    await until(lambda: any(copy.root_pid() for copy in ash.node.jobs.jobs.copies.values()))
    ash.node.jobs.jobs.signalled = True
    os.kill(max(copy.root_pid() for copy in ash.node.jobs.jobs.copies.values()), signal.SIGTERM)
    await began(work, 2)
    assert [task.runs for task in await tasks(ash, job)] == [2]


@pytest.mark.parametrize("how", ["time", pytest.param("scancel", marks=long), pytest.param("kill", marks=long)])
async def test_a_program_below_a_script_has_time_to_save_its_work(ash, work, how):
    if how == "kill":
        job = await queue(ash, "one", "sh", "-c", SAVES, cwd=str(work))
    else:
        job = (await batch(ash, work, SAVES, time=TimeLimit(1) if how == "time" else None)).job
    await began(work)
    if how != "time":
        await (
            ash.client.signal(job, signal.SIGTERM) if how == "kill" else ash.client.steer_batch(SteerBatch(1, "cancel"))
        )
    await until((work / "told").exists)
    await until(lambda: any(copy.pod and copy.pod.awaited for copy in ash.node.jobs.copies.values()))
    (work / "go").touch()
    assert (await wait(ash, job)).status
    assert lines(work / "log") == ["run", "saved"]


async def test_the_survivors_of_a_job_that_has_moved_since_it_was_told_to_end_are_awaited(ash, birch, work):
    await pair(ash, birch)
    script = f"trap : TERM; {SAVES.removesuffix('; :')} & while ! test -e moved; do sleep 0.05; done"
    job = await queue(ash, "one", "sh", "-c", script, cwd=str(work), on="ash")
    await began(work)
    await ash.client.signal(job, signal.SIGTERM)
    await until((work / "told").exists)
    assert (await ash.client.migrate(job, "birch")).ok
    pod = birch.node.jobs.copies[job].pod
    (work / "moved").touch()
    await until(lambda: pod.awaited or ash.node.jobs.homes[job].end)
    (work / "go").touch()
    assert ((await wait(ash, job)).cancelled, lines(work / "log")) == (True, ["run", "saved"])


@long
async def test_what_ignores_sigint_is_not_awaited_after_it(ash, work):
    job = await queue(ash, "one", "sh", "-c", "(echo run >>log; exec sleep 600) & wait", cwd=str(work))
    await began(work)
    await ash.client.signal(job, signal.SIGINT)
    assert "what it left running was killed: sleep" in (await wait(ash, job)).note


async def test_a_killed_job_does_not_come_back_from_its_checkpoint(ash, work):
    job = await Job.start(ash, work, "import signal; signal.signal(15, lambda *_: None)")
    await job.checkpoint()
    await ash.client.signal(job.id, signal.SIGTERM)
    await job.do("'it cleans up'")
    await ash.reboot()
    await until(job.home.ended.is_set)
    assert (job.home.view().cancelled, job.home.machine.book.generation) == (True, 0)
    with pytest.raises(UsageError, match="has ended"):
        await job.restore(sure=True)


# -- lost


async def test_a_task_whose_shim_is_killed_runs_again(ash, work):
    job = await submit(ash, work, [QUITS])
    await began(work)
    os.kill(shim_of(ash), signal.SIGKILL)
    await began(work, 2)
    (work / "go").touch()
    assert await runs_through(ash, job)


@pytest.mark.parametrize("how", ["reboot", pytest.param("shutdown", marks=long)])
async def test_a_task_that_loses_a_part_runs_again(ash, birch, work, how):
    await pair(ash, birch)
    (work / "part.sh").write_text(
        "trap 'exit 0' TERM; echo $$ >pid; echo run >>log; test -e go || { sleep 600 & wait; }"
    )
    job = await submit(ash, work, ["sh part.sh & wait; echo after >>log"], on="ash")
    await began(work)
    await until(lambda: ash.node.jobs.queue.entries[job].running)
    (task,) = await tasks(ash, job)
    await ash.client.move_part(task.job, int(lines(work / "pid")[0]), "birch")
    (work / "go").touch()
    await (birch.reboot() if how == "reboot" else birch.node.drain.end_all())
    assert await runs_through(ash, job)
    assert lines(work / "log") == ["run", "run", "after"]
    assert (await tasks(ash, job))[0].note.startswith("an earlier run on ash was interrupted by the loss of a part; ")


# -- starts


async def test_a_task_whose_engine_dies_before_it_starts_the_program_runs_later(ash, work, held_start, monkeypatch):
    job = await submit(ash, work, ["echo run >>log"])
    await until(held_start[0].is_set)
    monkeypatch.setattr("omcore.jobs.start.SETTLE_S", 0.0)  # as if it were killed
    await ash.revive()
    assert ((await wait(ash, job)).status, lines(work / "log")) == (0, ["run"])


@pytest.mark.parametrize("on", ["ash", "birch"])
async def test_an_orderly_restart_finishes_the_start_in_progress(ash, birch, work, held_start, on):
    await pair(ash, birch)
    await batch(ash, work, "echo run >>log", on=on, rerun=False)
    await until(held_start[0].is_set)
    node = (engine := ash if on == "ash" else birch).node
    reviving = asyncio.create_task(engine.revive())
    await until(lambda: node.jobs.starting._settled or reviving.done())
    held_start[1].set()
    await reviving
    assert [row.runs for row in await batch_until(ash, "done")] == [1]
    assert lines(work / "log") == ["run"]


async def test_a_job_whose_pod_dies_before_its_shim_has_answered_does_not_run_again(ash, work, monkeypatch):
    heard = Pod._heard
    monkeypatch.setattr(Pod, "_heard", lambda pod, kind, data: None if b"running" in data else heard(pod, kind, data))
    await batch(ash, work, QUITS, rerun=False)
    await began(work)
    assert all(home.launching for home in ash.node.jobs.homes.values())
    monkeypatch.setattr(Pod, "_heard", heard)
    os.kill(shim_of(ash), signal.SIGKILL)
    assert [(row.reason, row.runs) for row in await batch_until(ash, "failed")] == [("node", 1)]
    assert lines(work / "log") == ["run"]


async def test_a_job_whose_node_reboots_before_it_has_answered_does_not_run_again(ash, birch, work):
    await pair(ash, birch)
    lost = lose(birch, messages.Launched)
    birch.node.context._post = lambda node, message, post=birch.node.context._post: (
        None if isinstance(message, messages.Owner) else post(node, message)
    )
    await batch(ash, work, QUITS, on="birch", rerun=False)
    await began(work)
    await until(lambda: lost)
    await birch.reboot()
    assert [(row.reason, row.runs) for row in await batch_until(ash, "failed")] == [("node", 1)]
    assert lines(work / "log") == ["run"]


async def test_a_failed_start_leaves_no_job_behind(ash, work, monkeypatch):
    homes, opened = [], HomeJob.__init__
    monkeypatch.setattr(
        HomeJob, "__init__", lambda home, *more, **named: (homes.append(home), opened(home, *more, **named))[1]
    )
    (work / "file").touch()
    await wait(ash, await submit(ash, work, ["true"], output=OutputFiles("file/log")))
    (home,) = homes
    assert (home.end, home.machine.ending) == (None, None)
    home.write_down(home.meta)  # as a step does that was waiting for the disk
    assert not list(ash.node.jobs.jobs.homes_store.root.iterdir())
    await ash.revive()
    assert [view.name for view in ash.node.jobs.jobs.home_views() if view.state is JobState.LOST] == []
