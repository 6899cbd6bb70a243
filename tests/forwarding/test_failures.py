"""Whatever breaks, a call is made once; or the pool's parent sees a worker that was killed."""

import os
import signal
from random import Random

import pytest

from omcore.errors import CheckpointFailed, OmError
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.pods.control.part import Departure
from omcore.pods.control.pod import Pod
from omcore.transfer.dial_direction import Way
from omcore.types import JobState, Leaving, Pace
from tests.support.engines.kit import meet, seen
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, again_in_a_moment, break_a_line, job, pod_of

pytestmark = MARKS
BROKEN_POOL = "concurrent.futures.process.BrokenProcessPool"
OVER_SOCKETS = [pytest.param(f"connected.py {kind} echo", marks=pytest.mark.long) for kind in ("unix", "tcp")]


@pytest.mark.parametrize("command", ["pools.py queue fork", *OVER_SOCKETS])
async def test_lines_that_break_lose_no_call_and_repeat_none(root, ash, birch, command):
    await meet(ash, birch)
    chance = Random(36)
    async with job(ash, root, *command.split()) as made:
        workers = await made.workers(2 if "pools" in command else 1)
        for pid in workers:
            await made.send(pid, "birch")
        for _ in range(60):
            await break_a_line(chance.choice((ash, birch)), chance)
        for pid in workers:
            await made.works_away(pid)
        assert await made.end() == (0, ["exact"])


@pytest.mark.long
async def test_workers_outlive_the_engines_of_both_ends(root, ash, birch, cedar):
    await meet(ash, birch, cedar)
    async with job(ash, root, "pools.py", "executor", "fork") as made:
        pid, _ = await made.workers(2)
        await made.send(pid, "birch")
        await again_in_a_moment(lambda: ash.client.migrate(made.id, "cedar"))
        for engine in (birch, cedar):
            await made.works_away(pid)
            await engine.revive()
        await made.works_away(pid)
        assert await made.end() == (0, ["exact"])


@pytest.mark.long
async def test_a_node_that_cannot_be_dialled_calls_back(root, ash, birch, monkeypatch):
    await meet(ash, birch)
    call = Way.call

    async def one_way(way, address, token):
        if way._node == birch.node.me:
            raise ConnectionRefusedError
        return await call(way, address, token)

    monkeypatch.setattr(Way, "call", one_way)
    async with job(ash, root, "pools.py", "pool", "fork") as made:
        pid, _ = await made.workers(2)
        await made.send(pid, "birch")
        await made.works_away(pid)
        assert await made.end() == (0, ["exact"])


@pytest.mark.parametrize(
    "victim", ["server", pytest.param("worker", marks=pytest.mark.long), pytest.param("node", marks=pytest.mark.long)]
)
async def test_a_death_is_that_of_a_worker(root, ash, birch, victim):
    """Python waits for ever, also on one machine, if a worker dies in the middle of a large result."""
    await meet(ash, birch)
    async with job(ash, root, "pools.py", "executor", "fork", "small") as made:
        pid, _ = await made.workers(2)
        pod = pod_of(birch, await made.send(pid, "birch"))
        await made.works_away(pid)
        server = next(one.pid for one in procfs.stats(tree(pod.shim_pid)) if one.name == "omview-server")
        if victim == "node":
            await birch.reboot()
        else:
            os.kill(server if victim == "server" else pod.root_pid, signal.SIGKILL)
        await until(made.listening.done)
        if victim == "node":
            assert (made.status, ash.node.jobs.homes[made.id].state()) == (None, JobState.LOST)
        else:
            assert made.status == 1
            assert BROKEN_POOL in made.rest[-1]


@pytest.mark.long
async def test_a_job_names_the_silent_node_for_which_it_waits(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, "pools.py", "executor", "fork") as made:
        pid, _ = await made.workers(2)
        part = await made.send(pid, "birch")
        await made.works_away(pid)
        await birch.end()
        home = ash.node.jobs.homes[made.id]
        await seen(ash, lambda: home.view().note == "it waits for birch")
        assert ash.node.jobs.homes[part].state() is JobState.DOUBT
        await ash.client.resolve(part, "drop")
        await until(made.listening.done)
        assert (made.status, home.state()) == (None, JobState.LOST)
        assert f"omview resolve {home.meta.name}/{pid} drop" in made.notices[-1]


@pytest.mark.parametrize(
    "step",
    [pytest.param("restore", marks=pytest.mark.long), "replace", pytest.param("rehearse", marks=pytest.mark.long)],
)
@pytest.mark.parametrize("command", ["pools.py pool fork", *OVER_SOCKETS])
async def test_a_departure_that_fails_leaves_a_worker_that_works(root, ash, birch, monkeypatch, step, command):
    await meet(ash, birch)
    owner = Departure if step == "replace" else Pod
    real = getattr(owner, step)

    async def failing(self, *arguments):
        if step == "replace":  # its execve() fails, when it has got the deputy's descriptors
            return await real(self, b"no program", arguments[1])
        if step == "rehearse" or birch.places.runtime in self.directory.parents:
            raise CheckpointFailed("made to fail")
        return await real(self, *arguments)

    async with job(ash, root, *command.split()) as made:
        pid, *_ = await made.workers(2 if "pools" in command else 1)
        outer = next(one for one in tree(pod_of(ash, made.id).root_pid) if procfs.inner_pid(one) == pid)
        before = sorted(procfs.descriptors([outer]))
        with monkeypatch.context() as patch:
            patch.setattr(owner, step, failing)
            with pytest.raises(OmError, match=r"made to fail|execve"):
                await made.send(pid, "birch")
        if step == "restore":  # it had become its deputy by then, and runs in a pod of its own
            await made.works_away(pid)
        else:
            assert sorted(procfs.descriptors([outer])) == before
            await made.send(pid, "birch")
            await made.works_away(pid)
        assert await made.end() == (0, ["exact"])


@pytest.mark.long
@pytest.mark.parametrize("command", ["pools.py pool fork", *OVER_SOCKETS])
async def test_a_later_move_is_verified_or_rolled_back(root, ash, birch, cedar, monkeypatch, command):
    await meet(ash, birch, cedar)

    async def failing(*_):
        raise CheckpointFailed("made to fail")

    async with job(ash, root, *command.split()) as made:
        workers = await made.workers(2 if "pools" in command else 1)
        *_, part = [await made.send(pid, "birch") for pid in workers]
        await made.works_away(workers[-1])
        with monkeypatch.context() as patch:
            patch.setattr(Pod, "restore", failing)
            with pytest.raises(OmError, match="made to fail"):
                await again_in_a_moment(lambda: ash.client.migrate(part, "cedar"))
        await made.works_away(workers[-1])
        await again_in_a_moment(lambda: ash.client.migrate(part, "cedar", pace=Pace(verify=True)))
        await made.works_away(workers[-1])
        assert await made.end() == (0, ["exact"])


@pytest.mark.long
async def test_a_drain_moves_workers_and_their_job(root, ash, birch, cedar):
    await meet(ash, birch, cedar)
    async with job(ash, root, "pools.py", "pool", "fork") as made:
        workers = await made.workers(2)
        parts = [await made.send(pid, "birch") for pid in workers]
        for node in ("birch", "ash"):
            *_, last = [view async for view in ash.client.drain_node(node, "drain", 0.0)]
            assert {row.state for row in last.rows} == {Leaving.LEFT}, last.rows
            for pid in workers:
                await made.works_away(pid)
        assert {ash.node.jobs.homes[one].runner for one in (made.id, *parts)} == {cedar.node.me}
        assert await made.end() == (0, ["exact"])


@pytest.mark.long
async def test_the_last_bytes_of_a_worker_wait_for_a_restarted_engine(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, "connected.py", "unix", "told_to_end") as made:
        worker = pod_of(birch, await made.send(*await made.workers(), "birch")).root_pid
        await until(lambda: "waits" in made.rest)
        await birch.client.close()
        await birch.node.close()
        os.kill(worker, signal.SIGUSR1)
        await until(lambda: not os.path.exists(f"/proc/{worker}"))
        await birch.reopen()
        assert await made.end() == (0, ["waits", "exact"])
