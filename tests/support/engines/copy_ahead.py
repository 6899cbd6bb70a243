"""A job that keeps changing its memory, and checks it after each move."""

from __future__ import annotations

import asyncio
from pathlib import Path

from omcore.client import SocketClient
from omcore.protocol import requests
from omcore.types import MoveResult, Pace, RunSpec
from tests.support.engines.kit import Engine, attached
from tests.support.waiting import until

MIB = 1 << 20
SCENES = Path(__file__).parents[1] / "scenes"
CHURN = "-c", (SCENES / "churn.py").read_text(), "96"
REMAPS = (SCENES / "remaps.py").read_text()
SLOW = Pace(rate=64 * MIB)


class Job:
    """A job that answers each word with that word."""

    def __init__(self, home: Engine, run: RunSpec, client: SocketClient | None = None) -> None:
        self.home, self.client = home, client or home.client
        self.stream = self.client.run(run)
        self.typed = 0

    async def start(self) -> Job:
        self.id = await attached(self.stream)
        assert await self.line() == "exec"
        return self

    async def line(self) -> str:
        errors = b""
        async with asyncio.timeout(40):
            async for item in self.stream:
                if isinstance(item, requests.Output):
                    self.stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
                    if item.stream == "out":
                        return item.data.decode().strip()
                    errors += item.data
        raise AssertionError(f"it has ended: {errors.decode()}")

    async def do(self, *words: str) -> None:
        for word in words:
            self.stream.send(requests.Input(self.typed, f"{word}\n".encode()))
            self.typed += len(word) + 1
            assert await self.line() == word

    async def moving(self, to: str, pace: Pace = SLOW) -> asyncio.Task[MoveResult]:
        """Begin a move, and return in its first round."""
        move = asyncio.create_task(self.client.migrate(self.id, to, pace=pace))
        await until(lambda: move.done() or any(one.copies_ahead for one in self.home.node.jobs.migrator.moves(0.0)))
        assert not move.done(), move.result()
        return move


def mostly_ahead(moved: MoveResult) -> bool:
    return moved.ahead is not None and not moved.ahead.given_up and moved.bytes - moved.ahead.bytes_done < 56 * MIB


async def there_and_back(job: Job, back: Pace = SLOW) -> None:
    for to, words, pace in (("birch", ["spawn", "fork"], SLOW), ("home", ["fork"], back)):
        move = await job.moving(to, pace)
        await job.do(*words)
        assert mostly_ahead(await move), move.result()
        await job.do("check", "trap")
