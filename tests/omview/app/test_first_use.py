"""What a new user expects of keys, counts and layouts."""

import re

import pytest

from omcore.types import EventView, Step, replace
from omview import format as fmt
from omview.model.decisions import entries, event_text
from omview.model.move_log import is_about_job, outcomes
from omview.widgets.canvas import Canvas
from omview.widgets.first_steps import draw_first_steps
from omview.widgets.process_table import HIDDEN, places
from omview.widgets.sheet import Sheet
from tests.support import demo
from tests.support.appkit import STILL, asked, running, shows, text, until


@pytest.mark.parametrize(("key", "call"), [("m", "migrate"), ("K", "signal")])
async def test_enter_takes_the_row_and_a_second_enter_confirms(key, call):
    client = demo.DemoClient(STILL)
    async with running(client, "3", key) as (app, pilot):
        await shows(app, pilot, "Yes, ")
        assert "PID 31207" in text(app)
        await pilot.press("down", "enter")
        await shows(app, pilot, "enter, y")
        assert not any(one[0] == call for one in client.calls)
        await pilot.press("enter")
        await asked(client, pilot, call)


async def test_m_on_a_node_narrows_the_processes_for_one_visit_only():
    async with running(demo.DemoClient(STILL), "m") as (app, pilot):
        await shows(app, pilot, "jobs only;")
        await pilot.press("escape", "escape")
        await until(pilot, lambda: app.current_mode == "cluster")
        await pilot.press("3")
        await shows(app, pilot, "All 4 nodes")
        await shows(app, pilot, "povray")


async def test_a_notice_leaves_the_details_visible():
    async with running(demo.DemoClient(STILL), "3", size=(80, 24)) as (app, _):
        app.sentence("test", "A notice.")
        assert "A notice." in text(app).splitlines()[18]


@pytest.mark.parametrize("size", [(80, 24), (200, 55)])
async def test_the_node_screen_has_load_averages_swap_and_core_meters(size):
    async with running(demo.DemoClient(), "2", size=size) as (app, pilot):
        await shows(app, pilot, "load average 18.5 14.2 9.61")
        assert "swap 205 MiB of 8.0 GiB" in text(app)
        assert re.search(" 7 [ ▁-▇]*━━━", text(app))


async def test_three_cards_fill_a_large_window():
    view = demo.view(nodes=tuple(map(demo.node, (1, 2, 3))))
    async with running(demo.DemoClient(view), size=(200, 55)) as (app, _):
        assert app.screen.query_one(Canvas).sheet.at(190, 20) == ("node", 3)


def test_only_a_detached_job_is_said_to_outlive_the_terminal():
    sheet = Sheet(100, 13)
    draw_first_steps(sheet, 0)
    assert "with -d, it outlives" in sheet.text()


def test_a_refusal_is_not_counted_as_a_move():
    moves = [replace(demo.MOVES[1], step=step) for step in (Step.DONE, Step.REFUSED)]
    assert outcomes(moves) == "1 moved, 1 refused"


def test_an_event_repeats_neither_its_kind_nor_its_node():
    assert event_text(EventView(1, 0, "ended", "nap", "ended by SIGHUP", 2), STILL) == "by SIGHUP  [birch]"
    assert event_text(EventView(1, 0, "set", "birch", "drained", 2), STILL) == "drained"


def test_a_node_is_not_listed_as_a_job():
    events = [(EventView(1, 0, "back", name, ""), 0.0) for name in ("birch", "nap")]
    assert [is_about_job(entry, STILL) for entry in entries((), events, STILL, 0.0)] == [False, True]


def test_rates_give_way_to_the_command():
    assert places(120, names=6, hidden=HIDDEN | {"gpu"})[-1].width >= 48


def test_padding_counts_cells():
    assert fmt.pad("東京", 6) == "東京  "
