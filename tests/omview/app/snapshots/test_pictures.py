"""Pictures of the screens with fixed data; `pytest --snapshot-update` renews them on purpose."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest
from syrupy.assertion import SnapshotAssertion
from syrupy.extensions.single_file import SingleFileSnapshotExtension, WriteMode
from textual.pilot import Pilot

from omcore.types import ClusterView, JobState, NodeState
from omview.app import OmView
from omview.screens.processes import ProcessScreen
from omview.widgets.canvas import Canvas
from tests.support import demo

SMALL, LARGE = (80, 24), (160, 50)


def lost() -> ClusterView:
    """cedar is lost, birch is stale."""
    nodes = (
        demo.node(1),
        demo.node(2, state=NodeState.STALE, age_s=7.0),
        demo.node(3, state=NodeState.LOST, age_s=23.0),
        demo.node(4),
    )
    return demo.view(nodes=nodes)


def still() -> ClusterView:
    """Nothing moves."""
    return demo.view(moves=demo.MOVES[1:], jobs=tuple(job for job in demo.JOBS if job.state is not JobState.MOVING))


def alone() -> ClusterView:
    """One machine, no jobs, nothing happened."""
    return demo.view(nodes=(demo.node(1),), jobs=(), moves=(), events=(), cluster="")


CASES: dict[str, tuple[Callable[[], ClusterView], tuple[str, ...], tuple[int, int], dict[str, object]]] = {
    "cluster_cards": (demo.view, (), LARGE, {}),
    "cluster_rows": (demo.view, ("w",), SMALL, {}),
    "cluster_day": (demo.view, (), LARGE, {"theme": "om-day"}),
    "cluster_256": (demo.view, (), (120, 36), {}),
    "migrate_256": (still, ("3", "m"), (120, 36), {}),
    "cluster_sixteen": (demo.view, (), SMALL, {"theme": "om-16"}),
    "cluster_ascii": (demo.view, (), SMALL, {"ascii": True}),
    "cluster_lost": (lost, (), LARGE, {}),
    "cluster_lost_small": (lost, ("down", "down"), SMALL, {}),
    "cluster_alone": (alone, (), LARGE, {}),
    "cluster_tiny": (demo.view, (), (38, 9), {}),
    "node": (demo.view, ("2",), LARGE, {}),
    "node_small": (demo.view, ("2",), SMALL, {}),
    "processes": (demo.view, ("3",), LARGE, {}),
    "processes_small": (demo.view, ("3", "down"), SMALL, {}),
    "processes_ascii": (demo.view, ("3",), SMALL, {"ascii": True}),
    "processes_filtered": (demo.view, ("3", "slash", *"!kernel cpu>50", "enter", "t"), (100, 30), {}),
    "migrate": (still, ("3", "m"), LARGE, {}),
    "migrate_small": (still, ("3", "m"), SMALL, {}),
    "migrations": (demo.view, ("4",), LARGE, {}),
    "sessions": (demo.view, ("5", "down"), (160, 50), {}),
    "sessions_small": (demo.view, ("5",), SMALL, {}),
    "decisions": (still, ("6",), (160, 50), {}),
    "decisions_small": (still, ("6", "down"), SMALL, {}),
    "history": (demo.view, ("7", "left", "left", "left"), (160, 50), {}),
    "history_small": (demo.view, ("7",), SMALL, {}),
    "jobs_small": (demo.with_queue, ("8", "down"), SMALL, {}),
    "jobs_256": (demo.with_queue, ("8", "down"), (120, 36), {}),
    "disconnect": (demo.view, ("5", "X"), SMALL, {}),
    "help": (demo.view, ("3", "question_mark"), LARGE, {}),
    "palette": (demo.view, ("3", "ctrl+p", *"mo"), LARGE, {}),
    "signals": (still, ("3", "K"), SMALL, {}),
}


class Picture(SingleFileSnapshotExtension):
    file_extension = "svg"
    _write_mode = WriteMode.TEXT


@pytest.mark.parametrize("case", CASES)
def test_picture(case: str, snapshot: SnapshotAssertion, monkeypatch: pytest.MonkeyPatch) -> None:
    if not case.endswith("_256"):
        monkeypatch.setenv("COLORTERM", "truecolor")
    view, keys, size, more = CASES[case]
    app = OmView(demo.DemoClient(view()), clock=demo.clock, **more)  # type: ignore[arg-type]

    async def press(pilot: Pilot[int]) -> None:
        def drawn() -> str:
            canvas = app.screen.query(Canvas)
            return canvas.first().sheet.text() if canvas else ""

        while "atlas" not in drawn():
            await pilot.pause()
        for key in keys:
            await pilot.press(key)
            await pilot.pause()
            while key == keys[0] == "7" and "Load per core" not in drawn():
                await pilot.pause()
            while key == keys[0] == "6" and "5 decisions" not in drawn():
                await pilot.pause()
            while key == keys[0] == "5" and "in front" not in drawn():
                await pilot.pause()
            while key == "3" and not (
                isinstance(app.screen, ProcessScreen) and app.screen.list.rows() and "ffmpeg" in drawn()
            ):
                await pilot.pause()
            while (key == "3" and size == LARGE and "frame 200" not in drawn()) or (
                key == "4" and "alone" not in drawn()
            ):
                await pilot.pause()
        wanted = {
            "m": "Yes, move it",
            "K": "Send a signal",
            "2": "swap",
            "4": "median freeze",
            "5": "ffmpeg",
            "X": "lose",
        }.get(keys[-1] if keys else "")
        while case.startswith("jobs") and "task 14" not in drawn():
            await pilot.pause()
        while case == "jobs_256" and "frame 200" not in drawn():
            await pilot.pause()
        while wanted and wanted not in drawn():
            await pilot.pause()
        while any(
            worker.group in {"forecast", "recall", "adoptable", "commands"} and worker.is_running
            for worker in app.workers
        ):
            await pilot.pause()
        app.redraw()
        await pilot.pause()
        await pilot.wait_for_scheduled_animations()
        app.exit(app.export_screenshot(simplify=True))

    picture = app.run(headless=True, auto_pilot=press, size=size)
    assert re.sub(r"\bterminal-\d+-", "terminal-", picture) == snapshot(extension_class=Picture)  # without its checksum


def test_there_are_not_too_many_pictures() -> None:
    assert len(CASES) <= 32
