"""Runs `omview run` against a test's engine."""

from __future__ import annotations

from omcore.client import SocketClient, connect
from omview.cli.run_each import Each
from omview.cli.run_queue import Rules
from tests.support.engines.kit import Engine, spec


def each(lines: list[str], at_once: int = 2, on: str = "", **rules) -> Each:
    return Each(lines, spec(on=on), Rules(at_once, **rules), "-")


async def run(engine: Engine, work: Each) -> None:
    async def joined() -> SocketClient:
        return await connect(engine.places.socket)

    assert await work.run(joined, joined) is None
