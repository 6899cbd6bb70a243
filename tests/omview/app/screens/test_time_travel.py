"""Another time than now: all screens show it, nothing acts in it, and what is not kept is not made up."""

from __future__ import annotations

import pytest
from textual import events

from omcore.errors import OmError
from omcore.types import PastEvent, PastSeries, PastView, replace
from omview import commands
from omview.app import OmView
from omview.commands import HIDDEN, PAST, Situation
from omview.model import past_view
from omview.model.history import around, change, newest
from omview.screens.history import LEFT
from omview.widgets.canvas import Canvas
from tests.support import demo
from tests.support.appkit import STILL, running, shows, text, until

START = demo.NOW // 60 * 60 - 3600


def past(**more: object) -> PastView:
    """An hour in minutes: node 1 got busier, node 2 was heard for half of it."""
    loads = tuple(column / 10 for column in range(60))
    half = (*loads[:30], *(None for _ in range(30)))
    nodes = (
        PastSeries(1, loads, loads, loads, (3.0,) * 60, (1.0,) * 60),
        PastSeries(2, half, half, half, half, half),
    )
    events = (PastEvent(START + 3000, "lost", "birch", "x"), PastEvent(START + 60, "moved", "povray", "y"))
    made = PastView(START, 60.0, nodes, loads, loads, loads, events, START)
    return replace(made, **more)  # type: ignore[arg-type]


def test_the_view_of_then_holds_what_is_kept_and_nothing_of_now() -> None:
    moves = ((demo.MOVES[1], START + 100.0), (demo.MOVES[2], START + 3500.0), (demo.MOVES[0], START + 50.0))
    view = past_view.view_then(demo.view(), past(), START + 40 * 60 + 7, moves)
    atlas, birch, cedar, _ = view.nodes
    assert (atlas.sample.load, atlas.sample.jobs_here, atlas.sample.jobs_guest) == (4.0, 3, 1)
    assert (atlas.sample.uptime_s, atlas.sample.wait_percent, atlas.info.criu) == (0.0, None, ())
    assert birch.age_s is None
    assert cedar.age_s is None
    assert view.jobs == ()
    assert [move.name for move in view.moves] == ["povray"]  # ended by then; one came later, one was on its way
    assert [event.subject for event in view.events] == ["povray"]


def test_charts_of_then_end_at_that_minute_and_leave_gaps() -> None:
    book = past_view.PastBook(past())
    assert book.columns(1, "load", 10, START + 40 * 60 + 7).values == tuple(n / 10 for n in range(31, 41))
    assert book.columns(2, "load", 10, START + 40 * 60).values == (*(None for _ in range(10)),)
    assert book.columns(1, "in", 3, START + 40 * 60).values == (None, None, None)
    assert book.direction(1, 4.0, START + 40 * 60) == " "
    assert book.direction(1, 1.0, START + 10 * 60) == "↑"


def test_now_is_the_column_before_until_the_time_of_the_last_is_over() -> None:
    for loads, column in (((0.5, 0.7, None), 1), ((0.5, 0.7, 0.9), 2), ((0.5, None, None), 2)):
        assert newest(past(nodes=(PastSeries(1, loads),)), 3) == column


def test_what_happened_last_stands_beside_now() -> None:
    every = tuple(PastEvent(START + at, "started", str(at), "") for at in (3590, 3580, 3200, 100))
    assert [event.subject for event in around(every, START + 3600, 2)] == ["3580", "3590"]
    assert [event.subject for event in around(every, START + 90, 1)] == ["100"]


def test_what_changed_is_said_with_its_sign() -> None:
    assert change(1.0, 2.5, lambda value: f"{value:.1f}") == "+1.5"
    assert change(2.5, 1.0, lambda value: f"{value:.1f}") == "-1.5"
    assert change(2.1, 2.4, lambda value: f"{value:.0f}") == "="
    assert change(None, 1.0, lambda value: "?" if value is None else "x") == "?"


@pytest.mark.parametrize("screen", commands.ALL)
def test_in_the_past_every_command_that_acts_is_hindered_and_says_so(screen: str) -> None:
    now = Situation(screen, True, 4, "atlas", demo.JOBS[0], "atlas", None, 5, past=True)
    for command in commands.of_screen(screen):
        reason = commands.why_not(command, now)
        if command.group in {"job", "node", "session"} and command.id not in commands.LOOKS:
            assert reason == PAST, command.id
        elif command.id.startswith(("go.", "time.")):
            assert reason in {"", HIDDEN}


async def test_comma_goes_back_on_every_screen_and_0_to_now() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "less_than_sign", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "PAST 09:31:07   10 min ago")
        await shows(app, pilot, "─ then")
        assert "ffmpeg" not in text(app)
        await pilot.press("comma")
        await shows(app, pilot, "PAST 09:30:07")
        await pilot.press("full_stop", "2")
        await shows(app, pilot, "Past settings are not recorded")
        await pilot.press("3")
        await shows(app, pilot, "History does not record processes.")
        await pilot.press("4")
        await shows(app, pilot, "Moves in progress are not recorded.")
        await pilot.press("0")
        await shows(app, pilot, "ffmpeg")
        assert "PAST" not in text(app)


@pytest.mark.parametrize(("screen", "keys"), [("1", "mSBnDb"), ("2", "hlzKmn"), ("3", "mhlzK"), ("4", "mhlzKx")])
async def test_verbs_do_nothing_in_the_past_and_say_so(screen: str, keys: str) -> None:
    client = demo.DemoClient(STILL)
    async with running(client, screen, "comma", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "PAST 09:40:07")
        for key in keys:
            app.toasts.clear()
            await pilot.press(key)
            await shows(app, pilot, "You are viewing 09:40:07. Press 0")
        assert {call[0] for call in client.calls} <= {
            "past",
            "processes",
            "plan",
            "hardware",
        }  # the screens had asked already


async def test_the_cursor_of_history_sets_the_time_for_all_screens() -> None:
    async with running(demo.DemoClient(), "7", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Load per core")
        await pilot.press("left", "left")
        await shows(app, pilot, "PAST ")
        at = app.travel.at
        await pilot.press("1")
        await shows(app, pilot, "─ then")
        assert app.travel.at == at
        await pilot.press("7", "end")
        await until(pilot, lambda: app.travel.at is None)


def mouse(app: OmView, kind: type[events.MouseEvent], x: int, y: int, button: int = 1) -> None:
    """One event of the mouse on a cell."""
    canvas = app.screen.query_one(Canvas)
    canvas.post_message(kind(canvas, x, y, 0, 0, button, False, False, False, x, y))


async def test_the_mouse_draws_the_cursor_of_history_through_the_time() -> None:
    async with running(demo.DemoClient(), "7", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Load per core")
        met: list[float] = []
        for kind, column, button in (
            (events.MouseDown, 60, 1),
            (events.MouseMove, 40, 1),
            (events.MouseUp, 40, 1),
            (events.MouseMove, 80, 0),  # no button: nothing changes
            (events.MouseScrollDown, 80, 0),  # a column on
        ):
            mouse(app, kind, LEFT + column, 12, button)
            await pilot.pause()
            met.append(app.travel.at or 0.0)
        width = (met[0] - met[1]) / 20
        assert width > 0
        assert [round((at - met[1]) / width) for at in met] == [20, 0, 0, 0, 1]


async def test_a_button_let_go_outside_of_the_terminal_draws_the_time_no_more() -> None:
    async with running(demo.DemoClient(), "7", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Load per core")
        mouse(app, events.MouseDown, LEFT + 60, 12)
        await shows(app, pilot, "PAST ")
        at = app.travel.at
        mouse(app, events.MouseDown, 3, 1)  # the terminal never told of the end of the first; here is no time
        mouse(app, events.MouseMove, LEFT + 20, 12)
        await pilot.pause()
        assert app.travel.at == at


async def test_spans_and_what_happened_can_be_clicked_in_history() -> None:
    async with running(demo.DemoClient(), "7", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Events")
        await pilot.click(Canvas, offset=(text(app).splitlines()[2].index(" 7d ") + 1, 2))
        await shows(app, pilot, "one column is 81 min")
        assert app.travel.at is None
        row = next(y for y, line in enumerate(text(app).splitlines()) if "Events" in line) + 1
        await pilot.click(Canvas, offset=(150, row))
        await shows(app, pilot, "PAST ")


async def test_history_compares_with_now_or_with_a_marker_and_plays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omview.screens.history.PLAY_S", 0.01)
    async with running(demo.DemoClient(), "7", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "Load per core")
        await pilot.press("left", "left", "left", "c")
        await shows(app, pilot, "change")
        await pilot.press("c", "M", "left")
        await shows(app, pilot, "┊")
        await pilot.press("f")
        await until(pilot, lambda: app.travel.at is None)


async def test_before_the_first_record_it_says_since_when_there_is_one() -> None:
    client = demo.DemoClient()
    client.recorded = lambda span_s, columns: past(
        start=demo.NOW - span_s, nodes=(), mem_percent=(None,) * columns, oldest=demo.NOW - 300
    )
    async with running(client, "less_than_sign") as (app, pilot):
        await shows(app, pilot, "Nothing recorded before 22 Nov 09:36. History starts when the engine does.")


async def test_a_failed_request_for_the_past_is_not_repeated_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    client, requests = demo.DemoClient(STILL), []

    async def fail(*arguments: object) -> PastView:
        requests.append(arguments)
        assert len(requests) < 5
        raise OmError("The history cannot be read.")

    monkeypatch.setattr(client, "past", fail)
    async with running(client, "comma") as (app, pilot):
        await shows(app, pilot, "The history cannot be read.")
        assert len(requests) == 1
