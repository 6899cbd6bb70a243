"""Moves that are taken back, or overtaken by the job's end, in the instant in which they begin."""

from __future__ import annotations

import asyncio
import os
import signal
from typing import Any

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import IN_A_MOMENT, TRANSIENT, CheckpointFailed, MigrationError
from omcore.handoff.records import CopyState
from omcore.host.linux.user_name import user_name
from omcore.jobs.freeze_slots import TOGETHER_BYTES
from omcore.jobs.runner.destination import Destination
from omcore.jobs.runner.source import Source
from omcore.pods.control.pod import Pod
from omcore.protocol import requests
from omcore.transfer.stream import ImageSender
from omcore.types import JobId, Step
from tests.moves.kit import lives, until_state
from tests.support.engines.kit import Engine, attached, ended, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


async def test_a_job_that_is_killed_while_its_image_stream_begins_leaves_no_worker(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sleep", "infinity"))
    job = await attached(stream)
    start, close, senders, may = ImageSender.start, ImageSender.close, [], asyncio.Event()
    ends: list[bool] = []

    async def slow(self: ImageSender) -> None:
        senders.append(self)
        await may.wait()
        await start(self)

    async def end(self: ImageSender) -> None:
        ends.append(self._worker.pid > 0)
        await close(self)

    monkeypatch.setattr(ImageSender, "start", slow)
    monkeypatch.setattr(ImageSender, "close", end)
    moving = asyncio.create_task(ash.client.migrate(job, "birch"))
    await until(lambda: senders)
    pod = ash.node.jobs.copies[job].pod
    assert pod is not None
    os.kill(pod.shim_pid, signal.SIGKILL)
    assert await ended(stream) == -9
    may.set()
    with pytest.raises(MigrationError, match="ended"):
        await moving
    worker = senders[0]._worker
    await until(lambda: True in ends)  # it was ended again when there was one to end
    await until(lambda: not lives(worker.pid))


async def test_an_invitation_that_is_taken_back_before_it_began_leaves_nothing(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job = await attached(stream)
    prepare, begun, may = Destination.prepare, [], asyncio.Event()

    async def slow(self: Destination, action: Any) -> None:
        begun.append(action)
        await may.wait()
        await prepare(self, action)
        begun.clear()

    monkeypatch.setattr(Destination, "prepare", slow)
    moving = asyncio.create_task(ash.client.migrate(job, "birch"))
    await until(lambda: begun)
    await ash.client.cancel_move(job)
    with pytest.raises(MigrationError, match="cancelled"):
        await moving
    await until_state(birch, job, CopyState.GONE)
    may.set()
    await until(lambda: not begun)
    assert not list(birch.node.images.glob(f"{job}-*"))
    assert not birch.node.jobs.copies[job].pods
    stream.send(requests.Input(0, b"6\n"))
    assert await ended(stream) == 6


async def test_a_move_that_is_taken_back_while_it_waits_for_its_turn_never_stopped_the_job(
    ash: Engine, birch: Engine
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job, other = await attached(stream), JobId("0" * 32)
    slots = ash.node.jobs.jobs.freeze_slots[user_name(os.getuid())]
    await slots.enter(other, TOGETHER_BYTES + 1, 0.0)
    moving = asyncio.create_task(ash.client.migrate(job, "birch"))
    await until(lambda: job in slots._waiting)
    (move,) = (await ash.client.snapshot()).moves
    assert (move.step, move.frozen_for_s) == (Step.PREPARE, None)
    pod = ash.node.jobs.copies[job].pod
    assert pod is not None
    assert pod.phase == "running"
    await ash.client.cancel_move(job)
    with pytest.raises(MigrationError, match="cancelled"):
        await moving
    assert job not in slots._now
    slots.leave(other)
    assert (await ash.client.migrate(job, "birch")).ok
    stream.send(requests.Input(0, b"6\n"))
    assert await ended(stream) == 6


async def test_the_reason_of_the_source_is_reported_also_if_the_cut_stream_is_noticed_first(ash, birch, monkeypatch):
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job = await attached(stream)
    undo = Source.undo

    async def refuse(*_):
        raise CheckpointFailed("it has just opened a device", IN_A_MOMENT)

    async def overtaken(self, action):
        self.drop()
        await until(lambda: ash.node.jobs.homes[job].machine.reason)
        await undo(self, action)

    monkeypatch.setattr(Source, "_look_again", refuse)
    monkeypatch.setattr(Source, "undo", overtaken)
    with pytest.raises(MigrationError, match="opened a device") as failed:
        await ash.client.migrate(job, "birch")
    assert IN_A_MOMENT in failed.value.hint
    stream.send(requests.Input(0, b"6\n"))
    assert await ended(stream) == 6


@pytest.mark.parametrize("step", ["dump", "restore"])
async def test_a_move_is_retried_by_the_code_of_its_failure(ash, birch, monkeypatch, step):
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job = await attached(stream)
    await ash.client.migrate(job, "birch")
    failures, really = [], getattr(Pod, step)

    async def fail(*arguments, **options):
        if failures:
            raise failures.pop()
        return await really(*arguments, **options)

    monkeypatch.setattr(Pod, step, fail)
    failures.append(CheckpointFailed("it is busy", "Give it a second."))
    with pytest.raises(MigrationError, match="it is busy"):
        await ash.client.migrate(job, "ash")
    failures.append(CheckpointFailed("it is busy", "Give it a second.", code=TRANSIENT))
    assert (await ash.client.migrate(job, "ash")).ok
    assert not failures
    stream.send(requests.Input(0, b"6\n"))
    assert await ended(stream) == 6
