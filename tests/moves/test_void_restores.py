"""Work that begins or ends after its move was rolled back must leave no copy that holds the job's lock."""

from __future__ import annotations

import asyncio
import fcntl
import os
import signal

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import MigrationError, OmError
from omcore.handoff import messages
from omcore.handoff.records import CopyState
from omcore.jobs.runner import local_copy
from omcore.jobs.runner.source import Source
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import is_alive
from omcore.protocol import requests
from tests.support.engines.faults import Reader, deaf_to, state_at
from tests.support.engines.kit import pair
from tests.support.engines.locking import locking, well
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


class Gate:
    """Holds up the next call of a coroutine function, and tells when that call has returned."""

    def __init__(self, patch, owner, name):
        self.reached, self.open, self.passed = asyncio.Event(), asyncio.Event(), asyncio.Event()
        call = getattr(owner, name)

        async def held(*arguments):
            if self.reached.is_set():
                return await call(*arguments)
            self.reached.set()
            await self.open.wait()
            try:
                return await call(*arguments)
            finally:
                self.passed.set()

        patch.setattr(owner, name, held)


def calls_of(patch, name):
    """The pods on which this method is called from now on."""
    pods, call = [], getattr(Pod, name)

    async def noted(pod, *arguments):
        pods.append(pod)
        return await call(pod, *arguments)

    patch.setattr(Pod, name, noted)
    return pods


def living_pods(engine, job):
    return [path.name for path in (engine.node.jobs.records.root / job).glob("*.*") if is_alive(path)]


async def held_at(ash, birch, root):
    """A move whose original is dead, and whose destination has not been told so."""
    await pair(ash, birch)
    home, reader = await locking(ash, root)
    deaf_to(ash, messages.Killed)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: home.id in birch.node.jobs.copies and ash.node.jobs.copies[home.id].machine.copy_dead)
    return home, reader, moving


async def cancelled(moving):
    with pytest.raises(MigrationError, match="cancelled"):
        await moving


async def test_a_restore_that_is_called_off_before_it_begins_makes_no_pod(ash, birch, root, monkeypatch):
    home, reader, moving = await held_at(ash, birch, root)
    copy, restored = birch.node.jobs.copies[home.id], calls_of(monkeypatch, "restore")
    move = {"job": home.id, "epoch": copy.record.move, "session": copy.record.session}
    deaf_to(birch, messages.Voided)  # so that the destination has the first try at the lock
    copy.message(ash.node.me, messages.Killed(**move))
    copy.message(ash.node.me, messages.Reclaim(**move, why="cancelled"))
    await until(lambda: not copy.steps._running)
    await copy.pods.buried()
    assert (restored, living_pods(birch, home.id)) == ([], [])
    del birch.node.context.post
    await cancelled(moving)
    await well(reader, root)


@pytest.mark.long
async def test_a_pod_that_is_finished_after_its_restore_was_called_off_is_killed(ash, birch, root, monkeypatch):
    home, reader, moving = await held_at(ash, birch, root)
    copy, restored = birch.node.jobs.copies[home.id], calls_of(monkeypatch, "restore")
    await copy.pods.forget(copy.record.pod)
    gate = Gate(monkeypatch, Pod, "create")
    deaf_to(birch, messages.Voided)
    del ash.node.context.post
    await gate.reached.wait()
    cancelling = asyncio.create_task(ash.client.cancel_move(home.id))
    await until(lambda: state_at(birch, home.id) is CopyState.VOID)
    gate.open.set()
    await until(lambda: not copy.steps._running)
    await copy.pods.buried()
    assert (restored, living_pods(birch, home.id)) == ([], [])
    del birch.node.context.post
    await cancelling
    await cancelled(moving)
    await well(reader, root)


@pytest.mark.long
@pytest.mark.parametrize(("owner", "name"), [(Source, "_look_again"), (Pod, "create"), (Pod, "rehearse")])
async def test_no_rehearsal_begins_after_a_rollback(ash, birch, root, monkeypatch, owner, name):
    await pair(ash, birch)
    home, reader = await locking(ash, root)
    shipping, rehearsed = Gate(monkeypatch, Source, "ship"), calls_of(monkeypatch, "rehearse")
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await shipping.reached.wait()
    dumped = calls_of(monkeypatch, "dump")
    gate, undoing = Gate(monkeypatch, owner, name), Gate(monkeypatch, ash.node.jobs.copies[home.id], "let_go")
    shipping.open.set()
    await gate.reached.wait()
    cancelling = asyncio.create_task(ash.client.cancel_move(home.id))
    await undoing.reached.wait()
    gate.open.set()
    await shipping.passed.wait()
    undoing.open.set()
    await cancelling
    await cancelled(moving)
    assert (len(rehearsed), dumped) == (name == "rehearse", [])  # nor does a test program take its place
    assert len(living_pods(ash, home.id)) == 1
    await well(reader, root)


async def test_a_new_engine_kills_the_copy_that_the_last_one_was_restoring(ash, birch, root, monkeypatch):
    home, reader, moving = await held_at(ash, birch, root)
    restore, restored = Pod.restore, asyncio.Event()

    async def unreported(pod, *arguments):
        await restore(pod, *arguments)
        restored.set()
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr(Pod, "restore", unreported)
        cancelling = asyncio.create_task(ash.client.cancel_move(home.id))
        await restored.wait()
    (left,) = ash.node.jobs.copies[home.id].pods.values()
    await ash.revive()
    await asyncio.gather(moving, cancelling, reader.task, return_exceptions=True)
    copy = ash.node.jobs.copies[home.id]
    try:
        await until(lambda: copy.record.resumed or copy.machine.tries)
        assert copy.record.resumed
        assert copy.pod.shim_pid != left.shim_pid
        await well(Reader(ash.client.attach(requests.Attach(home.id, (0, 0, 0)))), root)
    finally:
        if copy.machine.tries and (pod := await Pod.find(left.directory, lambda _: None)):
            await pod.retire()


async def test_sigkill_ends_a_job_whose_lock_somebody_took_during_its_move(ash, birch, root, monkeypatch):
    monkeypatch.setattr(local_copy, "KILL_S", 0.2)
    monkeypatch.setattr(Pod, "await_locks", lambda *_: asyncio.sleep(0))
    home, reader, moving = await held_at(ash, birch, root)
    with (root / "locked").open() as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        del ash.node.context.post
        await until(lambda: state_at(birch, home.id) is CopyState.RESTORING)
        await ash.client.signal(home.id, signal.SIGKILL)
        assert (await reader.ended()).status == -signal.SIGKILL
        with pytest.raises(OmError):
            await moving
        await until(lambda: not living_pods(ash, home.id) and not living_pods(birch, home.id))
    await until(lambda: not list(ash.node.images.glob(f"{home.id}-*")))
