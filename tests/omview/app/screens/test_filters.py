"""The typed filter of the screens with moves, sessions, decisions and history: the language that all lists share."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
from textual.pilot import Pilot

from omcore.language.query import Vocabulary, parse
from omcore.types import EventView, replace
from omview.app import OmView
from omview.model.decisions import entries
from omview.model.filters import ENTRIES, MOVES, SESSIONS, named
from omview.model.session_groups import paths
from omview.screens.filtered import FilteredScreen
from tests.support import demo
from tests.support.appkit import running, shows, text


def found[Item](words: Vocabulary[Item], filter_: str, things: Iterable[Item]) -> list[Item]:
    test = parse(filter_, words)
    assert test is not None
    return [thing for thing in things if test(thing)]


@pytest.mark.parametrize(
    ("filter_", "names"),
    [
        ("user=ana frozen<0.5s", ["povray"]),
        ("from=atlas to=4", ["blender"]),
        ("node=cedar", ["blastp", "make"]),
        ("running", ["blastp"]),
        ("result=refused or by=chen", ["blender", "make"]),
        ('"out of memory"', ["make"]),
        ("total>10s !running shipped>1G", ["make", "ffmpeg"]),
    ],
)
def test_moves_are_asked_by_what_stands_in_their_row(filter_: str, names: list[str]) -> None:
    view = demo.view()
    assert [one.move.name for one in found(MOVES, filter_, [named(move, view) for move in view.moves])] == names


@pytest.mark.parametrize(
    ("filter_", "ttys"),
    [
        ("user=ana node=atlas", ["pts/2"]),
        ("user=ana chain", ["pts/0"]),
        ("user=ana from=laptop", ["pts/2", "pts/0"]),
        ("user=ana idle>1h", ["pts/3"]),
        ("user=ana command=ffmpeg*", ["pts/2"]),
    ],
)
def test_sessions_are_asked_by_who_whence_and_what(filter_: str, ttys: list[str]) -> None:
    assert [path.session.tty for path in found(SESSIONS, filter_, paths(demo.people(), demo.view()))] == ttys


def test_what_happened_is_asked_like_what_was_decided() -> None:
    by_hand = replace(demo.MOVES[5], by="ana")  # ffmpeg from birch to atlas
    ended = by_hand.started_age_s - (by_hand.total_s or 0.0)
    told = (
        EventView(1, ended, "moved", "ffmpeg", "birch → atlas  frozen 0.58 s"),
        EventView(2, 9.0, "joined", "delta", ""),
    )
    moments = [(event, demo.NOW - event.age_s) for event in told]
    every = entries(demo.decided().decisions, moments, demo.view(moves=(by_hand,)), demo.NOW)
    assert [entry.subject for entry in found(ENTRIES, "kind=moved user=ana", every)] == ["povray", "ffmpeg"]
    assert [entry.subject for entry in found(ENTRIES, "from=birch to=atlas", every)] == ["ffmpeg"]
    assert [entry.subject for entry in found(ENTRIES, "node=delta !decided", every)] == ["delta"]


@pytest.mark.parametrize(
    ("screen", "typed", "kept", "gone"),
    [
        ("4", "user=chen", "gnuplot", "blender"),
        ("5", "user=ben", "pts/5", "python -m"),
        ("6", "kind=refused", "blender", "povray"),
        ("7", "name=at*", "1 atlas", "2 birch"),
    ],
)
async def test_the_same_key_filters_every_list(screen: str, typed: str, kept: str, gone: str) -> None:
    async with running(demo.DemoClient(), screen, size=(100, 29)) as (app, pilot):  # too low for the map of moves
        await shows(app, pilot, gone)
        await pilot.press("slash", *typed)
        await until_gone(app, pilot, gone)
        assert kept in text(app)
        assert isinstance(app.screen, FilteredScreen)
        app.screen.set_filter(f"{typed} nod=1")  # said in a sentence, and the last that worked is kept
        assert "nod=1: there is no field nod; did you mean node?" in text(app)
        assert kept in text(app)
        assert gone not in text(app)
        app.screen.set_filter(typed)
        await pilot.press("enter", "escape")
        await shows(app, pilot, gone)


async def until_gone(app: OmView, pilot: Pilot[int], words: str) -> None:
    while words in text(app):
        await pilot.pause()


async def test_the_views_of_screen_6_hold_beside_the_filter() -> None:
    async with running(demo.DemoClient(), "6", "slash", *"node=atlas", "enter", "v") as (app, pilot):
        await shows(app, pilot, "shown: moved")
        rows = [line for line in text(app).splitlines() if " → " in line and line[2:4].isdigit()]
        assert len(rows) == 2
        assert all("atlas → " in row for row in rows)
        assert "2 of 3 shown" in text(app)


async def test_tab_finds_among_moves_and_f3_goes_on() -> None:
    async with running(demo.DemoClient(), "4", "slash", "tab", *"user=chen", "enter") as (app, pilot):
        chosen = [job_at(app)]
        for _ in range(2):
            await pilot.press("f3")
            chosen.append(job_at(app))
        assert chosen == ["gnuplot", "make", "gnuplot"]
        assert "blender" in text(app)


def job_at(app: OmView) -> str:
    """The name in the row of the cursor."""
    row = next(line for line in text(app).splitlines() if line.startswith("▌") and line[2:4].isdigit())
    return row.split()[1] if not row.startswith("▌ ") else row.split()[2]


async def test_a_filter_is_part_of_a_saved_view() -> None:
    async with running(demo.DemoClient(), "4", "slash", *"user=chen", "enter") as (app, _):
        assert isinstance(app.screen, FilteredScreen)
        state = app.screen.state()
        app.screen.set_filter("")
        app.screen.restore(state)
        app.redraw()
        assert "blender 31290" not in text(app)
