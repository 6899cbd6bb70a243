"""Few nodes and many on the cluster screen: every layout shows all of them, and its letters show other figures."""

from __future__ import annotations

import pytest

from omview.app import OmView
from omview.model.node_bars import DISPLAYS, groups, heat
from omview.screens.cluster import ClusterScreen
from omview.widgets import heatmap
from tests.support import demo
from tests.support.appkit import many, running, shows, text, until


def screen_of(app: OmView) -> ClusterScreen:
    assert isinstance(app.screen, ClusterScreen)
    return app.screen


def test_names_that_differ_in_their_number_are_one_host_list() -> None:
    assert [group.label for group in groups(many(8).nodes)] == ["atlas[001-004]", "gpu[005-008]"]
    assert [group.label for group in groups(demo.view().nodes)] == list(demo.NAMES)


def test_a_logarithmic_scale_keeps_the_mark_at_one() -> None:
    assert DISPLAYS["L"].drawn(1.0) == 1.0
    assert DISPLAYS["L"].drawn(3.0) == 2.0
    assert [heat(load) for load in (0.0, 1.0, 1.1, 2.5)] == [0, 4, 5, 7]


@pytest.mark.parametrize(("count", "room", "size"), [(300, 39, 5), (1500, 39, 2), (10_000, 39, 1), (30, 18, 5)])
def test_the_map_takes_the_largest_cells_with_which_all_nodes_fit(count: int, room: int, size: int) -> None:
    nodes = many(count).nodes
    how = heatmap.plan(nodes, 160, room, 0)
    rows = heatmap.lines(nodes, 156 - how.side, how.size)
    assert how.size == size
    assert sum(len(some) for _, some in rows) == count
    assert (len(rows) + 1) // (2 if size == 1 else 1) <= how.height


@pytest.mark.parametrize(
    ("count", "size", "shown"),
    [(12, (160, 50), "cards"), (20, (160, 50), "rows"), (48, (160, 50), "bars"), (300, (160, 50), "map")],
)
async def test_the_layout_is_the_first_in_which_all_fit(count: int, size: tuple[int, int], shown: str) -> None:
    async with running(demo.DemoClient(many(count)), size=size) as (app, _):
        assert app.screen.situation().layout == shown  # type: ignore[attr-defined]  # an OmScreen


async def test_letters_choose_the_layout_and_what_bars_show() -> None:
    async with running(demo.DemoClient(many(12)), "v", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "gpu[007-012]")
        for key, words in (
            ("s", "Speed of a core"), ("M", "Memory in use, %"), ("r", "Memory in use, GiB"), ("i", "waited for"),
            ("u", "CPU utilization"), ("L", "logarithmic"), ("l", "Load per core"), ("V", "How load is spread"),
            ("w", "10 min"), ("t", "Threads "), ("Y", "is the standard core"),
        ):  # fmt: skip
            await pilot.press(key)
            await shows(app, pilot, words)


async def test_lost_nodes_can_be_left_out_and_the_busiest_come_first() -> None:
    async with running(demo.DemoClient(many(12)), "w", size=(160, 50)) as (app, pilot):
        assert "atlas003" in text(app)
        await pilot.press("d")
        await until(pilot, lambda: "atlas003" not in text(app))
        await pilot.press("o", "home")
        assert app.node == 5


async def test_arrows_go_through_the_map_as_it_lies() -> None:
    async with running(demo.DemoClient(many(300)), size=(160, 50)) as (app, pilot):
        per = len(screen_of(app).picture.grid[0])
        await pilot.press("right", "down")
        assert app.node == per + 2
        await pilot.press("end")
        assert app.node == 300
        await pilot.press("minus")
        await shows(app, pilot, "in tenths")
        await pilot.press("plus")
        await until(pilot, lambda: "in tenths" not in text(app))


async def test_a_filter_leaves_the_nodes_that_match() -> None:
    async with running(demo.DemoClient(many(300)), "slash", *"atlas load>2", "enter", size=(160, 50)) as (app, pilot):
        await shows(app, pilot, "1 of 300 shown")
        await until(pilot, lambda: app.node == 5)
        await pilot.press("slash", *" lost", "escape")
        await shows(app, pilot, "No node matches atlas load>2 lost.")
        await pilot.press("escape")
        await until(pilot, lambda: "300 shown" not in text(app))
        assert screen_of(app).situation().layout == "map"


async def test_cards_fill_a_large_window() -> None:
    async with running(demo.DemoClient(), size=(300, 80)) as (app, _):
        assert app.screen.situation().layout == "cards"  # type: ignore[attr-defined]  # an OmScreen
        lines = text(app).splitlines()
        first, last = (next(y for y, line in enumerate(lines) if name in line) for name in ("1 atlas", "Load of all"))
        assert last - first > 25
