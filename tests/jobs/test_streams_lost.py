"""Small words about streams that the network loses: a reader that is gone."""

from __future__ import annotations

import asyncio
import os
import threading

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.jobs.home.home_streams import Terminal
from omcore.protocol import messages, requests
from omcore.types import NodeId
from tests.support.engines.kit import Engine, attached, heard, pair, spec
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


def lose_first(engine: Engine, kind: type, count: int = 1) -> list[object]:
    """Let the network lose the first messages of this kind."""
    post = engine.node.context.post
    lost: list[object] = []

    def lossy(node: NodeId, message: object) -> None:
        if isinstance(message, kind) and len(lost) < count and not getattr(message, "data", b""):
            lost.append(message)
        else:
            post(node, message)

    engine.node.context.post = lossy  # type: ignore[method-assign]
    return lost


async def test_a_reader_that_is_gone_ends_the_writer_though_the_word_was_lost(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    lost = lose_first(ash, messages.StreamClose)
    stream = ash.client.run(spec("sh", "-c", "yes; exit 7", on="birch"))
    await attached(stream)
    said, status = False, None
    async with asyncio.timeout(20):
        async for item in stream:
            if isinstance(item, requests.Output):
                stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
                if not said:
                    stream.send(requests.CloseOutput("out"))
                said = True
            elif isinstance(item, requests.JobEnded):
                status = item.status
                break
    assert status == 7
    assert len(lost) == 1


async def test_what_homes_disk_does_not_have_is_kept_by_the_node_that_runs_the_job(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody reads, the disk is slow, and the job's node says hello, as after each move."""
    sync, may = Terminal.sync, threading.Event()

    def slow(terminal: Terminal, ends: dict[str, int]) -> None:
        may.wait()
        sync(terminal, ends)

    monkeypatch.setattr(Terminal, "sync", slow)
    await pair(ash, birch)
    job = await attached(ash.client.run(spec("sh", "-c", "echo hello; sleep 600", on="birch", detach=True)))
    home, held = ash.node.jobs.homes[job], birch.node.jobs.copies[job]
    await until(lambda: home.terminal.received("out") == 6)
    welcomes = heard(birch, messages.Welcome, monkeypatch)
    held.streams.say_hello()
    await until(lambda: welcomes)
    acked = held.streams.acked
    may.set()
    assert acked == (0, 0, 0)
    await until(lambda: held.streams.acked == (6, 0, 0))
