"""Repeated decisions are folded, and small windows show whole words and what matters first."""

import pytest

from omcore.types import replace
from omview.widgets import frame
from omview.widgets.sheet import Sheet
from tests.support import demo
from tests.support.appkit import running, shows, text


async def test_repeated_decisions_share_a_line_except_in_their_own_view():
    client = demo.DemoClient()
    left = next(one for one in client.decided.decisions if one.dest is None and one.job)
    many = tuple(replace(left, age_s=2.0 * n, why="all refused") for n in range(12))
    client.decided = replace(client.decided, decisions=many + client.decided.decisions)
    async with running(client, "4") as (app, pilot):
        await shows(app, pilot, "(12 alike) all refused")
        await pilot.press("6")
        await shows(app, pilot, "17 decisions")
        assert text(app).count("all refused") == 1
        await pilot.press("v", "v")
        assert text(app).count("all refused") == 12


@pytest.mark.parametrize("width", [60, 80, 100, 120])
def test_tab_names_are_whole_and_yield_only_to_bad_news(width):
    names = {name for _, name in frame.TABS}
    quiet, alarmed = Sheet(width, 1), Sheet(width, 1)
    frame.header(quiet, "decisions", None, frame.LIVE, demo.NOW)
    frame.header(alarmed, "decisions", None, [("1 node lost", "bad")], demo.NOW)
    assert width < 80 or names <= set(quiet.text().split())
    assert {"Decisions"} <= {word for word in alarmed.text().split() if word.istitle()} <= names
    assert "1 node lost" in alarmed.text()


async def test_help_begins_with_the_screens_and_the_way_out():
    async with running(demo.DemoClient(), "question_mark", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "To begin")
        top = "".join(text(app).splitlines()[:12])
        assert all(words in top for words in ("the screens", "move a job", "quit"))
