"""The stopped copy of a job is killed in the middle of its move: the images hold the job, and it goes on from them."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path

import pytest

from omcore.capture import criu_images
from omcore.common.paths import SHARED_MEMORY
from omcore.errors import CheckpointFailed, MigrationError, OmError
from omcore.handoff import messages
from omcore.handoff.records import CopyState, How
from omcore.host.linux.proc import stat
from omcore.jobs.home.home_job import HomeJob
from omcore.pods.control.pod import Pod
from omcore.protocol import requests
from omcore.transfer.stream import ImageSender
from omcore.types import JobId, replace
from tests.support.engines.faults import Reader, counting, deaf_to, state_at
from tests.support.engines.kit import Engine, pair
from tests.support.engines.locking import locking, spoil_rehearsals, well
from tests.support.scenes.proof import change_umask
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


def pod_at(engine: Engine, job: JobId) -> Pod:
    pod = engine.node.jobs.copies[job].pod
    assert pod is not None
    return pod


async def killed(engine: Engine, job: JobId) -> None:
    """Kill the shim, and with it the copy; wait until the engine knows."""
    pod = pod_at(engine, job)
    os.kill(pod.shim_pid, signal.SIGKILL)
    await until(lambda: pod not in engine.node.jobs.copies[job].pods.values())


def stuck_before_shipping(patch: pytest.MonkeyPatch) -> asyncio.Event:
    """No image is sent from now on; tells when one should have been."""
    there = asyncio.Event()

    async def stuck(self: ImageSender, names: list[str]) -> None:
        there.set()
        await asyncio.Event().wait()

    patch.setattr(ImageSender, "go", stuck)
    return there


async def test_a_sealed_copy_is_rebuilt_from_its_images(ash: Engine, birch: Engine, root: Path) -> None:
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    await until(lambda: len(reader.text) > 30)
    deaf_to(birch, messages.Ready)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: state_at(ash, home.id) is CopyState.SEALED and state_at(birch, home.id) is CopyState.READY)
    await killed(ash, home.id)
    assert state_at(ash, home.id) is CopyState.SEALED
    assert (await ash.client.cancel_move(home.id)).endswith("stays on ash.")
    with pytest.raises(MigrationError, match="cancelled"):
        await moving
    await well(reader, root)


async def parked(ash: Engine, birch: Engine, root: Path, patch: pytest.MonkeyPatch) -> tuple[HomeJob, Reader]:
    """A job whose stopped copy was killed, and whose own images cannot be restored."""
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    await until(lambda: len(reader.text) > 30)
    deaf_to(birch, messages.Ready)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: state_at(ash, home.id) is CopyState.SEALED and state_at(birch, home.id) is CopyState.READY)
    machine = ash.node.jobs.copies[home.id].machine
    machine.timing = replace(machine.timing, resend_most_s=0.05, park_s=0.2)
    await killed(ash, home.id)

    async def fails(self: Pod, images: Path, timeout: float, *more: bool) -> float:
        raise CheckpointFailed("no memory")

    patch.setattr(Pod, "restore", fails)
    asking = asyncio.create_task(ash.client.cancel_move(home.id))
    await until(lambda: bool(machine.parked))
    (copy,) = await ash.node.jobs.stopped.here()
    assert (copy.state, copy.images_bytes > 0) == ("parked", True)
    assert home.end is None
    asking.cancel()
    moving.cancel()
    return home, reader


@pytest.mark.long
async def test_a_copy_that_cannot_be_restored_is_parked_until_it_can(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        home, reader = await parked(ash, birch, root, patch)
    await until(lambda: home.machine.book.move is None)
    assert home.runner == ash.node.me
    assert await ash.node.jobs.stopped.here() == ()
    await well(reader, root)


@pytest.mark.long
async def test_only_a_person_gives_up_what_is_parked(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, reader = await parked(ash, birch, root, monkeypatch)
    assert "deleted" in await ash.client.carry(home.id, "drop")
    assert (await reader.ended()).text == "a person gave it up"
    assert home.end is not None
    assert home.end.how is How.DROPPED
    assert ash.node.jobs.records.whole_images(home.id) is None


@pytest.mark.long
async def test_a_copy_frozen_and_whole_is_rebuilt_from_its_images(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    await until(lambda: len(reader.text) > 30)
    there = stuck_before_shipping(monkeypatch)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await there.wait()
    await killed(ash, home.id)
    with pytest.raises(MigrationError, match="stays on ash"):
        await moving
    await well(reader, root)


@pytest.mark.long
async def test_an_engine_that_starts_beside_a_killed_copy_rebuilds_it(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    await until(lambda: len(reader.text) > 30)
    with monkeypatch.context() as patch:
        there = stuck_before_shipping(patch)
        moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
        await there.wait()
        copy = ash.node.jobs.copies[home.id]
        patch.setattr(copy, "feed", lambda item: None)  # it dies before it hears of anything
        await ash.again()  # retires its pods first
        with pytest.raises(OmError):
            await moving
    reader.task.cancel()
    reader = Reader(ash.client.attach(requests.Attach(home.id, (0, 0, 0))))
    await well(reader, root)


async def test_a_ready_copy_is_restored_again(ash: Engine, birch: Engine, root: Path) -> None:
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    await until(lambda: len(reader.text) > 30)
    deaf_to(ash, messages.Go)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: state_at(birch, home.id) is CopyState.READY)
    before = pod_at(birch, home.id).shim_pid
    await killed(birch, home.id)
    await until(lambda: state_at(birch, home.id) is CopyState.READY)
    assert pod_at(birch, home.id).shim_pid != before
    del ash.node.context.post
    assert (await moving).ok
    await well(reader, root)


@pytest.mark.long
async def test_a_copy_killed_in_the_instant_of_its_grant_is_restored_again(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its shim has noted that nothing of it was let go: so that is no doubt."""
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    await until(lambda: len(reader.text) > 30)
    resume = Pod.resume
    shims: list[int] = []

    async def after_a_kill(self: Pod) -> None:
        shims.append(self.shim_pid)
        if len(shims) == 1:
            os.kill(self.shim_pid, signal.SIGKILL)
            await until(lambda: (found := stat(self.shim_pid)) is None or found.state in "ZX")
        await resume(self)

    monkeypatch.setattr(Pod, "resume", after_a_kill)
    assert (await ash.client.migrate(home.id, "birch")).ok
    assert len(set(shims)) == 2
    assert home.doubt is None
    await well(reader, root)


@pytest.mark.long
async def test_a_ready_copy_that_cannot_be_restored_again_is_given_back(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    home, reader = await counting(ash, root / "stop")
    await until(lambda: len(reader.text) > 30)
    deaf_to(ash, messages.Go)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: state_at(birch, home.id) is CopyState.READY)

    async def fails(self: Pod, images: Path, timeout: float, *more: bool) -> float:
        raise CheckpointFailed("no memory")

    monkeypatch.setattr(Pod, "restore", fails)
    await killed(birch, home.id)
    with pytest.raises(MigrationError, match="no memory"):
        await moving
    await until(lambda: state_at(birch, home.id) is CopyState.GONE)
    await well(reader, root)


async def test_a_lock_goes_along_and_never_do_two_pods_want_it(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    home, reader = await locking(ash, root)
    shim = pod_at(ash, home.id).shim_pid
    alive: list[bool] = []
    restore = Pod.restore

    async def watched(self: Pod, images: Path, timeout: float, *more: bool) -> float:
        found = stat(shim)
        alive.append(found is not None and found.state not in "ZX")
        return await restore(self, images, timeout, *more)

    monkeypatch.setattr(Pod, "restore", watched)
    assert (await ash.client.migrate(home.id, "birch")).ok
    assert alive == [False]
    await well(reader, root)


def lose_memory_map(images: Path) -> None:
    next(images.glob("mm-*.img")).unlink()


def damage_timers(images: Path) -> None:
    fd = os.open(images, os.O_RDONLY)
    criu_images.write_relay(fd, criu_images.read_relay(fd) | {"timers": [[1]]})
    os.close(fd)


@pytest.mark.parametrize(
    ("spoil", "reason"), [(change_umask, "umask"), (lose_memory_map, "CRIU"), (damage_timers, "relay.img")]
)
async def test_a_holder_of_locks_is_not_killed_if_its_copy_would_differ_or_fail(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch, spoil, reason: str
) -> None:
    await pair(ash, birch)
    home, reader = await locking(ash, root)
    original = pod_at(ash, home.id).root_pid
    spoil_rehearsals(monkeypatch, spoil)
    with pytest.raises(MigrationError, match=reason):
        await ash.client.migrate(home.id, "birch")
    assert pod_at(ash, home.id).root_pid == original
    await well(reader, root)


async def test_a_lock_comes_back_when_the_move_is_taken_back_after_the_kill(
    ash: Engine, birch: Engine, root: Path
) -> None:
    await pair(ash, birch)
    home, reader = await locking(ash, root)
    deaf_to(birch, messages.Ready)
    moving = asyncio.create_task(ash.client.migrate(home.id, "birch"))
    await until(lambda: state_at(birch, home.id) is CopyState.READY)
    assert ash.node.jobs.copies[home.id].machine.held.killed
    assert (await ash.client.cancel_move(home.id)).endswith("stays on ash.")
    with pytest.raises(MigrationError, match="cancelled"):
        await moving
    await well(reader, root)
