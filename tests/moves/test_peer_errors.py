"""Other nodes' answers: their trouble is not that of who asks."""

from __future__ import annotations

import asyncio
import os
from typing import Any

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.engine.node.node import Node
from omcore.errors import ConfigError, PeerUnreachable
from omcore.moves.driver import to_home
from tests.support.engines.kit import Engine, attached, ended, pair, spec

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


async def test_a_node_that_cannot_tell_its_jobs_does_not_hide_the_others(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    stream = birch.client.run(spec("cat"))
    job = await attached(stream)
    answer = Node._answer

    async def broken(self: Node, sender: Any, question: Any) -> object:
        if self is ash.node:
            raise ConfigError("its disk is full")
        return await answer(self, sender, question)

    monkeypatch.setattr(ash.node.calls, "_answer", broken.__get__(ash.node))
    view = await birch.client.snapshot()
    assert [one.id for one in view.jobs] == [job]
    await birch.client.signal(job, 9)
    assert await ended(stream) == -9


async def test_a_signal_does_not_wait_ten_minutes_for_a_home_that_is_silent(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("cat"))
    job = await attached(stream)
    await birch.until(lambda view: bool(view.jobs))
    monkeypatch.setattr(to_home, "ANSWER_S", 1.0)
    monkeypatch.setattr(ash.node.calls, "received", lambda sender, message: None)
    async with asyncio.timeout(5):
        with pytest.raises(PeerUnreachable):
            await birch.client.signal(job, 9)
    await ash.client.signal(job, 9)
    assert await ended(stream) == -9
