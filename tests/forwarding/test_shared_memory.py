"""With --share-memory, processes on several nodes write to the same memory."""

import os
import resource
import signal
from pathlib import Path
from random import Random

import pytest

from omcore.errors import CheckpointFailed, OmError
from omcore.forwarding.memory import job_memory, regions
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.pods.control.part import Departure
from omcore.pods.control.pod import Pod
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, again_in_a_moment, break_a_line, lines, pod_of, sharing_job

pytestmark = [*MARKS, pytest.mark.shares_engines]
KINDS = ["array spawn", "array forkserver", "anonymous", "memfd", "named", "named spawn"]


def long(*values):
    return [pytest.param(value, marks=pytest.mark.long) for value in values]


def is_paged(engine, job):
    return regions.is_mounted(procfs.read(pod_of(engine, job).root_pid, "mountinfo"))


def name_in(engine, job):
    return Path(next(one.path for one in procfs.maps(pod_of(engine, job).root_pid) if "/psm_" in one.path))


@pytest.mark.parametrize("kind", ["array", *long(*KINDS)])
async def test_sharers_are_exact_on_three_nodes(root, ash, birch, cedar, kind):
    await meet(ash, birch, cedar)
    async with sharing_job(ash, root, "memory.py", *kind.split()) as made:
        first, second = await made.workers(2)
        part = await made.send(first, "birch")
        await made.send(second, "birch")
        await made.works_away(second)
        await again_in_a_moment(lambda: ash.client.migrate(part, "cedar"))
        await made.works_away(first)
        with pytest.raises(OmError, match="shares memory with workers"):
            await ash.client.migrate(made.id, "birch")
        (made.place / "linger").touch()
        (made.place / "stop").touch()
        await until(lambda: made.rest and not is_paged(ash, made.id))
        await again_in_a_moment(lambda: ash.client.migrate(made.id, "birch"))
        (made.place / "linger").unlink()
        assert (await made.end(), made.returns()) == ((0, ["exact"]), 0)


@pytest.mark.parametrize(
    "case",
    [
        "named worker by_name",
        *long("named parent by_name", "named worker read_by_name", "memfd parent reads", "memfd worker writes"),
        *long("memfd worker grows", "memfd parent keeps_private", "named worker locks"),
        *long("anonymous worker reads_a_pipe"),
    ],
)
async def test_sharers_gather_for_what_needs_the_real_file(root, ash, birch, case):
    await meet(ash, birch)
    kind, who, function = case.split()
    async with sharing_job(ash, root, "memory.py", kind) as made:
        workers = await made.workers(2)
        parts = [await made.send(pid, "birch") for pid in workers]
        await made.works_away(workers[1])
        (made.place / who).symlink_to(function)
        await until(lambda: made.rest)
        await made.works_away(workers[0])
        assert (made.returns(), is_paged(ash, made.id)) == (2, False)
        for one in (parts[0], made.id):
            with pytest.raises(OmError, match="memory|together|separate copy"):
                await ash.client.migrate(one, "birch")
        assert await made.end() == (0, ["done", "exact"])


@pytest.mark.long
@pytest.mark.parametrize("who", ["parent", "worker"])
async def test_gathering_waits_for_a_process_without_free_descriptors(root, ash, birch, who):
    await meet(ash, birch)
    async with sharing_job(ash, root, "memory.py", "memfd") as made:
        pid, _ = await made.workers(2)
        part = await made.send(pid, "birch")
        await made.works_away(pid)
        await again_in_a_moment(lambda: ash.client.migrate(part, "ash"))
        await made.works_away(pid)
        limited = pod_of(ash, part if who == "worker" else made.id).root_pid
        limits = resource.prlimit(limited, resource.RLIMIT_NOFILE)
        resource.prlimit(limited, resource.RLIMIT_NOFILE, (len(os.listdir(f"/proc/{limited}/fd")) + 2, limits[1]))
        (made.place / "parent").symlink_to("reads")
        await until(lambda: made.rest)
        assert {"parent": "Too many open files", "worker": "a worker cannot map"}[who] in made.rest[0]
        resource.prlimit(limited, resource.RLIMIT_NOFILE, limits)
        status, said = await made.end()
        assert (status, said[1:]) == (0, ["done", "exact"])


@pytest.mark.long
async def test_a_job_ends_before_it_could_open_stale_memory(root, ash, birch):
    await meet(ash, birch)
    async with sharing_job(ash, root, "memory.py", "named") as made:
        pid, _ = await made.workers(2)
        name = name_in(ash, made.id)
        await made.send(pid, "birch")
        await ash.client.lock(made.id, True)
        (made.place / "parent").symlink_to("by_name")
        await made.listening
        name.unlink()
        assert made.status == -signal.SIGKILL
        assert job_memory.APART in made.rest[0]
        assert f"{name} may lack" in made.rest[1]
        assert "omview unlock" in made.notices[0]


@pytest.mark.long
async def test_memory_that_an_outsider_has_open_stays(root, ash, birch):
    await meet(ash, birch)
    async with sharing_job(ash, root, "memory.py", "named") as made:
        pid, _ = await made.workers(2)
        with name_in(ash, made.id).open(), pytest.raises(OmError, match="outside the job"):
            await ash.client.move_part(made.id, pid, "birch")
        await until(lambda: not is_paged(ash, made.id))
        await made.send(pid, "birch")
        await made.works_away(pid)
        assert await made.end() == (0, ["exact"])


@pytest.mark.parametrize("victim", ["node", *long("birch 0", "birch 1", "birch 2", "ash 0", "ash 1")])
async def test_lost_memory_ends_the_job_with_a_message(root, ash, birch, sharers, victim):
    await meet(ash, birch)
    async with sharing_job(ash, root, sharers(), "endless_counter") as made:
        part = await made.send(*await made.workers(), "birch")
        (made.place / "go").touch()
        await until(lambda: any(line.passed > 50 for line in lines(birch)))
        if victim == "node":
            await birch.reboot()
        else:
            pod = pod_of(ash, made.id) if "ash" in victim else pod_of(birch, part)
            ours = sorted(one.pid for one in procfs.stats(tree(pod.shim_pid)) if one.name == "omview-server")
            os.kill(ours[int(victim[-1])], signal.SIGKILL)
        await until(made.listening.done)
        if victim == "node":
            assert made.status is None
            assert "is gone: birch was rebooted" in ash.node.jobs.homes[made.id].view().note
        else:
            assert made.status == -signal.SIGKILL
            assert job_memory.LOST in made.rest[0]


@pytest.mark.long
async def test_sharers_outlive_broken_lines_and_a_restart(root, ash, birch):
    await meet(ash, birch)
    chance = Random(36)
    async with sharing_job(ash, root, "memory.py", "array") as made:
        workers = await made.workers(2)
        for pid in workers:
            await made.send(pid, "birch")
        await ash.client.lock(made.id, True)
        for _ in range(60):
            await break_a_line(chance.choice((ash, birch)), chance)
        await birch.revive()
        await made.works_away(workers[0])
        assert await made.end() == (0, ["exact"])


@pytest.mark.parametrize("step", long("replace", "restore"))
async def test_a_sharer_that_cannot_leave_works_on(root, ash, birch, monkeypatch, step):
    await meet(ash, birch)
    owner = Departure if step == "replace" else Pod
    real = getattr(owner, step)

    async def failing(self, *arguments):
        if step == "replace" or birch.places.runtime in self.directory.parents:
            raise CheckpointFailed("made to fail")
        return await real(self, *arguments)

    async with sharing_job(ash, root, "memory.py", "named") as made:
        pid, _ = await made.workers(2)
        monkeypatch.setattr(owner, step, failing)
        with pytest.raises(OmError, match="made to fail"):
            await made.send(pid, "birch")
        await (until(lambda: not is_paged(ash, made.id)) if step == "replace" else made.works_away(pid))
        assert await made.end() == (0, ["exact"])
