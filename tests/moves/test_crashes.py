"""Engines that die in the middle of a move; real pods, real CRIU."""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path
from typing import Any

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import MigrationError
from omcore.handoff import messages as handoff
from omcore.handoff.records import CopyState
from omcore.jobs.runner.copy_pods import CopyPods
from omcore.pods.control.pod import Pod
from omcore.protocol import frames, messages, requests
from omcore.transfer.stream import ImageReceiver
from tests.moves.kit import lives, until_state
from tests.support.engines.kit import Engine, attached, ended, heard, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


async def restarted(engine: Engine, root: Path) -> None:
    """Its engine goes and comes again; what it held stays."""
    await engine.client.close()
    await engine.node.close()
    again = await Engine.start(root, "birch", "127.0.0.2")
    engine.node, engine.client = again.node, again.client


async def test_a_destination_that_restarts_while_it_restores_goes_on(
    root: Path, ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job = await attached(stream)
    restore = Pod.restore

    async def never_ends(self: Pod, images: Path, timeout: float, *more: bool) -> float:
        await restore(self, images, timeout, *more)
        await asyncio.get_running_loop().create_future()
        return 0.0

    monkeypatch.setattr(Pod, "restore", never_ends)
    moving = asyncio.create_task(ash.client.migrate(job, "birch"))
    await until_state(birch, job, CopyState.RESTORING)
    copy = birch.node.jobs.copies[job]
    await until(lambda: any(pod.phase == "restored" for pod in copy.pods.values()))
    monkeypatch.setattr(Pod, "restore", restore)
    await restarted(birch, root)
    assert (await moving).ok
    stream.send(requests.Input(0, b"5\n"))
    assert await ended(stream) == 5


@pytest.mark.long
async def test_an_engine_that_starts_while_criu_works_in_a_pod_does_not_wait_for_it(
    root: Path, ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x", on="birch"))
    job = await attached(stream)
    find, may = Pod.find, asyncio.Event()

    async def busy(*args: Any) -> Pod | None:
        await may.wait()
        return await find(*args)

    monkeypatch.setattr(Pod, "find", busy)
    async with asyncio.timeout(10):
        await restarted(birch, root)
    await birch.names("ash", "birch")
    asked = heard(birch, messages.AskOwner, monkeypatch)
    ash.node.jobs.homes[job].streams.heard = 0.0
    await until(lambda: len(asked) > 1)  # home asks meanwhile; silence is no proof of anything
    assert ash.node.jobs.homes[job].end is None
    may.set()
    stream.send(requests.Input(0, b"7\n"))
    assert await ended(stream) == 7


async def test_an_invitation_that_is_taken_back_leaves_no_pod(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job = await attached(stream)
    create, made, may = CopyPods.create, [], asyncio.Event()

    async def slow(self: CopyPods, *which: Any) -> Pod:
        await may.wait()
        made.append(await create(self, *which))
        return made[-1]

    async def start(self: ImageReceiver) -> int:
        may.set()
        raise OSError(99, "Cannot assign requested address")

    monkeypatch.setattr(CopyPods, "create", slow)
    monkeypatch.setattr(ImageReceiver, "start", start)
    with pytest.raises(MigrationError):
        await ash.client.migrate(job, "birch")
    monkeypatch.undo()
    may.clear()
    monkeypatch.setattr(CopyPods, "create", slow)
    moving = asyncio.create_task(ash.client.migrate(job, "birch"))
    await until_state(birch, job, CopyState.INVITED)
    assert (await ash.client.cancel_move(job)).endswith("stays on ash.")
    with pytest.raises(MigrationError, match="cancelled"):
        await moving
    may.set()
    await until(lambda: len(made) == 2 and not any(lives(pod.shim_pid) for pod in made))
    stream.send(requests.Input(0, b"6\n"))
    assert await ended(stream) == 6


async def test_a_doctored_image_is_refused_written_down_and_the_source_goes_on(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Attack case 23, between engines."""
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job = await attached(stream)
    restore = Pod.restore

    async def doctored(pod: Pod, images: Path, timeout: float, *more: bool) -> float:
        state = frames.unpack((images / "relay.img").read_bytes())
        state["papers"].clear()  # so each task that comes is one that did not leave
        (images / "relay.img").write_bytes(frames.pack(state))
        return await restore(pod, images, timeout, *more)

    monkeypatch.setattr(Pod, "restore", doctored)
    with pytest.raises(MigrationError, match="tampered with"):
        await ash.client.migrate(job, "birch")
    (line,) = (line for line in birch.audit() if line["event"] == "image refused")
    assert (line["job"], line["source"]) == (job, "ash")
    assert "the original lacked" in str(line["why"])
    assert any(line["event"] == "moved" and not line["ok"] for line in ash.audit())
    await until(lambda: not any(copy.pods for copy in birch.node.jobs.copies.values()))
    stream.send(requests.Input(0, b"5\n"))
    assert await ended(stream) == 5


@pytest.mark.long
@pytest.mark.parametrize("when", [CopyState.FROZEN, CopyState.SEALED])
async def test_a_connection_to_the_pod_that_breaks_in_a_move_harms_nobody(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch, when: CopyState
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit $x"))
    job = await attached(stream)
    copy = ash.node.jobs.copies[job]
    if when is CopyState.SEALED:
        post = birch.node.context.post
        lost = (handoff.Ready,)
        monkeypatch.setattr(birch.node.context, "post", lambda to, said: isinstance(said, lost) or post(to, said))
    moving = asyncio.create_task(ash.client.migrate(job, "birch"))
    await until(lambda: copy.machine.state is when)
    assert copy.pod is not None
    assert copy.pod.link._socket.transport is not None
    copy.pod.link._socket.transport.abort()
    if when is CopyState.SEALED:
        await ash.client.cancel_move(job)
    with contextlib.suppress(MigrationError):
        await moving
    monkeypatch.undo()
    stream.send(requests.Input(0, b"6\n"))
    assert await ended(stream) == 6
