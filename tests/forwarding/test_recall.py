"""A worker goes to its job's node for what cannot be forwarded, and notices nothing."""

import asyncio
import contextlib
import os

import pytest

from omcore.errors import OmError
from omcore.host.linux import ptrace
from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, again_in_a_moment, job, plainly

pytestmark = [*MARKS, pytest.mark.shares_engines]
SCENES = (
    "memory",
    "logged_database",
    "calls_parent",
    "is_called",
    "makes_pipe",
    "named_semaphore",
    "tmpfile",
    "watches",
    "relative",
)


async def go_on(made, pid):
    """End the scene `pause`."""
    await made.works_away(pid)
    (made.place / "go").touch()
    await until(lambda: not (made.place / "go").exists())


@pytest.mark.parametrize("scene", long_except(SCENES, "memory"))
async def test_it_returns_for(root, ash, birch, scene):
    await meet(ash, birch)
    scenes = [scene, "semaphores", "ends"]
    async with job(ash, root, "scenes.py", *scenes) as made:
        await made.send(*await made.workers(), "birch")
        assert await made.end() == (0, plainly(scenes))
        assert (made.returns(), made.notices) == (1, [])


@pytest.mark.long
async def test_it_leaves_again_and_follows_its_job(root, ash, birch, cedar):
    await meet(ash, birch, cedar)
    scenes = ["calls_parent", "pause", "makes_pipe", "pause", "relative"]
    async with job(ash, root, "scenes.py", *scenes) as made:
        (pid,) = await made.workers()
        part = await made.send(pid, "birch")
        for count, moved in enumerate((part, made.id), 1):
            await until(lambda count=count: made.returns() == count)
            await made.works_away(pid)
            await again_in_a_moment(lambda moved=moved: ash.client.migrate(moved, "cedar"))
            await go_on(made, pid)
        assert await made.end() == (0, plainly(scenes))
        assert made.returns() == 3


@pytest.mark.long
@pytest.mark.parametrize(("scene", "place"), [("held_memory", "/dev/shm"), ("held_watch", "/tmp.* together")])
async def test_neither_moves_while_both_use_a_file(root, ash, birch, scene, place):
    await meet(ash, birch)
    async with job(ash, root, "scenes.py", scene) as made:
        (pid,) = await made.workers()
        part = await made.send(pid, "birch")
        await made.works_away(pid)
        for moved in (part, made.id):
            with pytest.raises(OmError, match=place):
                await ash.client.migrate(moved, "birch")
        await go_on(made, pid)
        assert await made.end() == (0, plainly([scene]))


@pytest.mark.long
async def test_a_locked_worker_uses_files_from_afar_but_waits_for_memory(root, ash, birch):
    await meet(ash, birch)
    scenes = ["pause", "database", "nameless", "memory"]
    async with job(ash, root, "scenes.py", *scenes) as made:
        (pid,) = await made.workers()
        await made.send(pid, "birch")
        await ash.client.lock(made.id, True)
        await go_on(made, pid)
        await until(lambda: len(made.notices) == 2)
        assert "cannot map files" in made.notices[0]
        assert all(words in made.notices[1] for words in ("waits", "/dev/shm/", "omview unlock"))
        await ash.client.lock(made.id, False)
        assert await made.end() == (0, plainly(scenes))
        assert made.returns() == 1


@pytest.mark.long
async def test_a_new_engine_knows_that_a_worker_has_its_jobs_files(root, ash, birch, cedar):
    await meet(ash, birch, cedar)
    scenes = ["pause", "calls_parent", "pause", "ends"]
    async with job(ash, root, "scenes.py", *scenes) as made:
        (pid,) = await made.workers()
        await made.send(pid, "birch")
        await again_in_a_moment(lambda: ash.client.migrate(made.id, "cedar"))
        await go_on(made, pid)
        await until(made.returns)
        await made.works_away(pid)
        await cedar.revive()
        await made.works_away(pid)
        await again_in_a_moment(lambda: ash.client.migrate(made.id, "ash"))
        await go_on(made, pid)
        assert await made.end() == (0, plainly(scenes))


@pytest.mark.long
async def test_a_worker_that_escapes_a_stop_is_still_served(root, ash, birch, monkeypatch):
    monkeypatch.setattr("omcore.adoption.trapping.why_untraceable", lambda _: "is to be traced by this test")
    await meet(ash, birch)
    async with job(ash, root, "scenes.py", "pause") as made:
        (pid,) = await made.workers()
        pod = birch.node.jobs.copies[await made.send(pid, "birch")].pod
        await made.works_away(pid)
        ptrace.hold(pod.root_pid)
        await asyncio.to_thread(os.waitpid, pod.root_pid, 0)
        asyncio.get_running_loop().call_later(0.5, ptrace.let_go, pod.root_pid)
        with contextlib.suppress(OmError):
            await pod.give_back()
        await go_on(made, pid)
        assert await made.end() == (0, plainly(["pause"]))
