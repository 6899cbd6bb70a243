"""A task that ends while its home is away does not run again, whatever happens to its node afterwards."""

import asyncio
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from omcore.engine.node.stored_ends import KEEP_S
from omcore.handoff.records import CopyState
from omcore.types import NodeState, Resources, RunSpec
from tests.chaos.hosts import IN_MEMORY, ROOT, ChaosLab, kill
from tests.support.engines.kit import pair, spec
from tests.support.queuekit import GATE, lines, nothing_is_reserved, output, runs_through, submit, tasks, wait
from tests.support.systemkit import ANA, as_user, in_own_world, job_spec, system_engines
from tests.support.waiting import WAIT_S, until

pytestmark = pytest.mark.criu
long = pytest.mark.long
TASK = f"echo x >>log; echo early; {GATE}; seq 40000; echo e >&2; exit 3"
PRINTED = b"early\n" + b"".join(b"%d\n" % n for n in range(1, 40001)), b"e\n"


def files(at):
    return list(at.places.state.glob("ended/" + "?" * 32))


async def ends_unheard(ash, birch, work, queued=True):
    await pair(ash, birch)
    if queued:
        job = await submit(ash, work, [TASK], on="birch")
    else:
        job = (await ash.client.start(spec("sh", "-c", f"cd {work}; {TASK}", on="birch", detach=True))).job
    await until(lambda: any(copy.streams.acked[0] for copy in birch.node.jobs.copies.values()))
    (copy,) = birch.node.jobs.copies.values()
    await ash.close()
    (work / "go").touch()
    await until(lambda: copy.machine.state is CopyState.ENDED)
    return job, copy.id


async def test_status_and_output_outlive_restarts_and_reboots(ash, birch, work):
    job, _ = await ends_unheard(ash, birch, work)
    for failure in (birch.revive, birch.reboot, birch.revive, birch.reboot):
        await failure()
    modes = [path.stat().st_mode & 0o777 for path in files(birch)]
    await ash.reopen()
    await wait(ash, job)
    assert [(task.status, task.runs) for task in await tasks(ash, job)] == [(3, 1)]
    assert (await output(ash, job, 1), lines(work / "log"), modes) == (PRINTED, ["x"], [0o600])
    await until(lambda: not files(birch))
    await nothing_is_reserved(ash, birch)


@long
async def test_the_output_of_any_ended_job_outlives_a_restart_of_the_engine(ash, birch, work):
    job, _ = await ends_unheard(ash, birch, work, queued=False)
    await birch.revive()
    await birch.revive()
    assert not files(birch)
    await ash.reopen()
    assert (await wait(ash, job)).status == 3
    assert ash.node.jobs.homes[job].terminal.logs["out"].end == len(PRINTED[0])
    await until(lambda: not birch.node.jobs.copies[job].pods)


@long
async def test_a_home_that_has_forgotten_the_job_lets_its_node_forget_it(ash, birch, work):
    await ends_unheard(ash, birch, work)
    await birch.reboot()
    assert files(birch)
    shutil.rmtree(ash.places.state / "jobs")
    (ash.places.state / "queue.db").unlink()
    await ash.reopen()
    await until(lambda: not files(birch))


@long
async def test_the_node_can_become_the_home_after_its_reboot(ash, birch, work):
    _, task = await ends_unheard(ash, birch, work)
    await birch.reboot()
    await birch.node.jobs.takeovers.take_over(task, anyway=True)
    assert ((end := await wait(birch, task)).name, end.status) == ("sweep.1", 3)
    await until(lambda: not files(birch))


@long
@pytest.mark.parametrize("fault", ["damaged", "old"])
async def test_without_a_usable_file_the_task_runs_again(ash, birch, work, fault):
    job, _ = await ends_unheard(ash, birch, work)
    await birch.close()
    (path,) = files(birch)
    if fault == "old":
        os.utime(path, (0, path.stat().st_mtime - KEEP_S - 1))
    else:
        os.truncate(path, 1000)
    await birch.reboot()
    assert not files(birch)
    await ash.reopen()
    await wait(ash, job)
    assert (await output(ash, job, 1), lines(work / "log")) == (PRINTED, ["x", "x"])


@long
async def test_a_task_that_a_shutdown_cuts_short_has_not_finished(ash, birch, work, monkeypatch):
    monkeypatch.setattr("omcore.scheduling.driver.job_fates.farewell", lambda *_: "in other words")
    await pair(ash, birch)
    job = await submit(ash, work, [f"trap 'exit 0' TERM; echo x >>log; {GATE}"], on="birch")
    await until(lambda: lines(work / "log"))
    await ash.close()
    await birch.node.drain.end_all()
    await birch.reboot()
    (work / "go").touch()
    await ash.reopen()
    assert (await runs_through(ash, job), lines(work / "log")) == (True, ["x", "x"])


async def of_an_ordinary_user():
    with tempfile.TemporaryDirectory() as work:
        os.chmod(work, 0o777)
        async with system_engines() as (ash, birch):
            async with await as_user(ash, ANA) as ana:
                job = (await ana.submit(job_spec("", on="birch"), [f"cd {work}; {TASK}"])).job
            await until(lambda: any(copy.streams.acked[0] for copy in birch.node.jobs.copies.values()))
            await ash.close()
            await asyncio.to_thread(Path(work, "go").touch)
            await until(lambda: files(birch))
            await birch.close()
            shutil.rmtree(birch.node.jobs.records.root)
            await birch.reopen()
            assert birch.node.jobs.records.owner(files(birch)[0].name).uid == ANA
            await ash.reopen()
            await wait(ash, job)
            assert (await output(ash, job, 1), lines(Path(work, "log"))) == (PRINTED, ["x"])


@long
@pytest.mark.skipif(os.geteuid() != 0, reason="needs other users")
def test_the_engine_for_all_users_stores_them_too():
    in_own_world("tests.scheduling.queue.test_stored_ends", "of_an_ordinary_user", limited=True)


@long
@pytest.mark.lab
@pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="the lab's NFS needs /dev/fuse")
async def test_a_power_failure_repeats_only_the_task_whose_files_it_destroys():
    commands = [
        f"echo tmp >>log; {GATE}; echo kept >/tmp/result; echo 1",
        f"echo plain >>log; {GATE}; touch /tmp/gone; rm /tmp/gone; echo 2; exit 3",
        f"echo nfs >>log; {GATE}; echo kept >cached/result; echo 3",
    ]
    async with ChaosLab(cached=True, settings=('own_paths = ["/tmp"]',)) as lab:
        home, node = lab.hosts["node1"], lab.hosts["node2"]

        def stored():
            return list(node.root.glob(f"{ROOT[1:]}/state/omview/*/ended/" + "?" * 32))

        run = RunSpec((), str(lab.shared), ("PATH=/usr/bin:/bin",), on="node2", queue=Resources(0, 1 << 20))
        job = (await home.ask(lambda client: client.submit(run, commands))).job
        await until(lambda: len(lines(lab.shared / "log")) == 3)
        async with asyncio.timeout(WAIT_S), await home.ready() as client:
            async for view in client.snapshots():  # a start that is still unanswered is repeated, and counts once
                if sum(bool(one.pid) for one in view.jobs) == 3:
                    break
        home.link(False)
        async with asyncio.timeout(WAIT_S), await node.ready() as client:
            async for view in client.snapshots():
                if any(one.name == "node1" and one.state is NodeState.LOST for one in view.nodes):
                    break
        (lab.shared / "go").touch()
        await until(lambda: len(stored()) >= 2)
        kill(node.engine())
        await node.do("reboot", IN_MEMORY)
        await until(lambda: not node.engine())
        await node.serve()
        home.link(True)
        async with asyncio.timeout(2 * WAIT_S), await home.ready() as client:
            await client.wait(job)
            assert sorted(lines(lab.shared / "log")) == ["nfs", "plain", "tmp", "tmp"]
            assert lines(home.root / "tmp/result") == ["kept"]
            # The first has added to the log a second time.
            assert [(task.status, task.runs) async for task in client.tasks(job)] == [(1, 2), (3, 1), (0, 1)]
            for number in (1, 2, 3):
                assert (await client.task_output(job, number)).streams[0] == (0, b"%d\n" % number)
        await until(lambda: not stored())
