"""Runs the app on invented data, and reads its screen."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from textual.pilot import Pilot

from omcore.types import ClusterView, JobState, NodeState, replace
from omview.app import OmView
from omview.screens.processes import ProcessScreen
from omview.widgets.canvas import Canvas
from tests.support import demo

FFMPEG, POVRAY, MYSQLD = demo.JOBS[0], demo.JOBS[1], demo.JOBS[9]
STILL = demo.view(moves=demo.MOVES[1:], jobs=tuple(job for job in demo.JOBS if job.state is not JobState.MOVING))


def many(count: int) -> ClusterView:
    """Nodes of two groups of names; the third is lost, the fourth stale, the fifth the hottest."""
    nodes = []
    for number in range(1, count + 1):
        name = f"atlas{number:03}" if number <= count // 2 else f"gpu{number:03}"
        load = 3.7 if number == 5 else number % 10 / 10
        state = {3: NodeState.LOST, 4: NodeState.STALE}.get(number, NodeState.UP)
        base = demo.node(number % 4 + 1)
        sample = replace(base.sample, load=load)
        nodes.append(replace(base, number=number, name=name, state=state, age_s=0.5, me=number == 1, sample=sample))
    return demo.view(nodes=tuple(nodes), moves=(), events=())


def text(app: OmView) -> str:
    """What stands on the screen now."""
    canvas = app.screen.query(Canvas)
    return canvas.first().sheet.text() if canvas else ""


async def until(pilot: Pilot[int], true: Callable[[], bool]) -> None:
    """Let the app work until this holds; fail after a minute."""
    deadline = time.monotonic() + 60
    while not true():
        assert time.monotonic() < deadline, "what the test waits for does not come"
        await pilot.pause()


@asynccontextmanager
async def running(
    client: demo.DemoClient, *keys: str, size: tuple[int, int] = (120, 40), **more: object
) -> AsyncIterator[tuple[OmView, Pilot[int]]]:
    app = OmView(client, clock=demo.clock, **more)  # type: ignore[arg-type]
    async with app.run_test(size=size) as pilot:
        await until(pilot, lambda: app.view is not None and "atlas" in text(app))
        for key in keys:
            await pilot.press(key)
            await pilot.pause()
            if key == "3":
                await until(pilot, lambda: isinstance(app.screen, ProcessScreen) and app.screen.list.book.asked)
        await pilot.pause()
        yield app, pilot


async def asked(client: demo.DemoClient, pilot: Pilot[int], name: str) -> tuple[object, ...]:
    """The first such question to the engine."""
    await until(pilot, lambda: any(call[0] == name for call in client.calls))
    return next(call for call in client.calls if call[0] == name)


async def shows(app: OmView, pilot: Pilot[int], words: str) -> None:
    """Wait until the screen has these words."""
    await until(pilot, lambda: words in text(app))
