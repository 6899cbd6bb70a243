"""The map of moves: where tiles lie, which way lines take, and what the keys and the mouse do on it."""

from __future__ import annotations

from textual import events

from omcore.types import ClusterView, JobState, NodeState, ProposedMove, Rule, replace
from omview.app import OmView
from omview.dialogs.migrate import MigrateDialog
from omview.model import move_map
from omview.model.cluster import refusal
from omview.model.move_map import MoveArrow
from omview.screens.migrations import MigrationScreen
from omview.widgets.canvas import Canvas
from tests.support import demo
from tests.support.appkit import FFMPEG, STILL, asked, running, shows, text, until

LARGE = (160, 50)


def many(count: int) -> ClusterView:
    """The demo with more nodes than have a tile."""
    nodes = tuple(replace(demo.node(number % 4 + 1), number=number) for number in range(1, count + 1))
    return demo.view(nodes=nodes)


def test_every_way_begins_at_its_source_and_ends_at_its_target_without_a_gap() -> None:
    placed = move_map.tiles([1, 2, 3, 4, 5, 6, 7, 8], 2, 3, 150, 40)
    pairs = [(a, b) for a in range(1, 9) for b in range(1, 9) if a != b]
    for source, dest in pairs:
        (trail,) = move_map.trails(placed, [MoveArrow("past", FFMPEG.id, "x", source, dest)])
        for (x0, y0), (x1, y1) in zip(trail.cells, trail.cells[1:], strict=False):
            assert abs(x0 - x1) + abs(y0 - y1) == 1
        for node, (x, y) in ((source, trail.cells[0]), (dest, trail.cells[-1])):
            tile = next(tile for tile in placed if tile.node == node)
            assert tile.y < y < tile.y + tile.height
            assert x == (tile.x + tile.width + 1 if tile.left else tile.x - 2)


def test_two_moves_never_share_a_row() -> None:
    placed = move_map.tiles([1, 2, 3, 4], 2, 3, 150, 20)
    links = [MoveArrow("runs", FFMPEG.id, "x", a, b) for a in (1, 2, 3, 4) for b in (1, 2, 3, 4) if a != b]
    rows = [y for trail in move_map.trails(placed, links) for y in {trail.cells[0][1], trail.cells[-1][1]}]
    assert len(rows) == len(set(rows))


def test_of_many_nodes_only_those_that_matter_have_a_tile() -> None:
    view = many(300)
    drawn = move_map.links(view, 0.0)
    assert move_map.shown(view, drawn, 77, 8, None) == [1, 2, 3, 4, 77]
    aimed = move_map.shown(view, drawn, 77, 8, FFMPEG)
    assert len(aimed) == 8


def test_moves_of_long_ago_leave_no_trace() -> None:
    kinds = [(link.kind, link.name) for link in move_map.links(demo.view(), 0.0)]
    assert kinds == [("runs", "blastp"), ("past", "povray")]
    assert [link.name for link in move_map.links(demo.view(), 590.0)] == ["blastp"]


def test_a_node_that_is_lost_or_takes_no_guests_is_no_target_but_a_home_is() -> None:
    nodes = (
        demo.node(1, can_guest=False, why_not="it takes no guests (block)"),
        demo.node(2, can_guest=False, why_not="it takes no guests (block)"),
        demo.node(3, state=NodeState.LOST),
    )
    view = demo.view(nodes=nodes)
    away = replace(FFMPEG, node=4)
    assert refusal(view, away, 1) == ""
    assert refusal(view, away, 2) == "it takes no guests (block)"
    assert refusal(view, away, 3) == "it is not responding"
    assert refusal(view, away, 4) == "it is not in the cluster"


async def test_after_m_arrows_choose_the_node_and_enter_asks_with_it_chosen() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "4", size=LARGE) as (app, pilot):
        await shows(app, pilot, "and arrows")
        await pilot.press("m")
        await shows(app, pilot, "ffmpeg to delta?")
        await pilot.press("up")
        await shows(app, pilot, "ffmpeg to birch?")
        assert not client.calls
        await pilot.press("enter")
        await shows(app, pilot, "If you move it to birch")
        await pilot.press("y")
        assert await asked(client, pilot, "migrate") == ("migrate", FFMPEG.id, "2")


async def test_esc_leaves_the_job_where_it_is_and_its_own_node_is_no_target() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "4", "m", "left", "up", size=LARGE) as (app, pilot):
        await pilot.press("enter")
        await shows(app, pilot, "Cannot move ffmpeg to atlas: it runs there.")
        await pilot.press("m", "escape")
        await shows(app, pilot, "and arrows")
        assert not [call for call in client.calls if call[0] in {"plan", "migrate"}]


async def test_arrows_walk_the_jobs_of_the_map_and_tab_goes_to_the_lists() -> None:
    async with running(demo.DemoClient(STILL), "4", size=LARGE) as (app, pilot):
        screen = app.screen
        assert isinstance(screen, MigrationScreen)
        seen = []
        for key in ("down", "right", "down", "left", "k"):
            await pilot.press(key)
            job = screen.job_at_cursor()
            assert job is not None
            seen.append((job.name, job.node))
        assert seen == [("python", 1), ("povray", 2), ("make", 2), ("ffmpeg", 1), ("ffmpeg", 1)]
        await pilot.press("tab", "down")
        assert screen.chosen == "m3"


async def test_enter_opens_the_chosen_node_also_one_without_jobs_while_something_moves() -> None:
    jobs = tuple(job for job in demo.JOBS if job.node != 4)
    async with running(demo.DemoClient(demo.view(jobs=jobs)), "4", size=LARGE) as (app, pilot):
        await shows(app, pilot, "enter open node")
        await pilot.press("right")
        await pilot.press("enter")
        await shows(app, pilot, "Guests")
        assert (app.current_mode, app.node) == ("node", 4)


async def test_a_node_verb_is_about_the_tile_on_which_the_cursor_is() -> None:
    client = demo.DemoClient()
    async with running(client, "4", "S", size=LARGE) as (_, pilot):  # on cedar, from where a job moves
        assert await asked(client, pilot, "set_node") == ("set_node", "3", ("stay", "on"))


async def test_u_in_the_history_brings_back_the_job_of_that_move() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, "4", "tab", "U", size=LARGE) as (app, pilot):
        await shows(app, pilot, "Move povray from birch to atlas (home)?")
        await shows(app, pilot, "frozen about")
        await pilot.press("y")
        assert (await asked(client, pilot, "migrate"))[2] == "1"


async def test_the_map_shows_the_running_move_and_the_best_next_one() -> None:
    best = ProposedMove(FFMPEG.id, "ffmpeg", 1, 4, Rule.BALANCE, 60.0, (2.31, 1.81), (0.12, 0.37))
    move = replace(demo.MOVES[0], forecast_total_s=19.0)
    client = demo.DemoClient(demo.view(best_move=best, moves=(move, *demo.MOVES[1:])))
    async with running(client, "4", size=LARGE) as (app, pilot):
        await shows(app, pilot, "blastp  64%  about 7.0 s left")
        for words in ("best next move: ffmpeg", "load 2.31 → 1.81", "povray  15 s ago", "━●┈", "coming"):
            assert words in text(app)


async def drag(app: OmView, start: tuple[int, int], end: tuple[int, int]) -> None:
    """Press on one cell, move to another, let go there."""
    canvas = app.screen.query_one(Canvas)
    for kind, (x, y) in ((events.MouseDown, start), (events.MouseMove, end), (events.MouseUp, end)):
        canvas.post_message(kind(canvas, x, y, 0, 0, 1, False, False, False, x, y))


async def test_a_job_dropped_on_a_node_asks_and_moves_nothing() -> None:
    client = demo.DemoClient(STILL)
    async with running(client, size=LARGE) as (app, pilot):
        lines = text(app).splitlines()
        job = next((line.index("● ffmpeg"), y) for y, line in enumerate(lines) if "● ffmpeg" in line)
        delta = next((line.index("4 delta"), y) for y, line in enumerate(lines) if "4 delta" in line)
        await drag(app, job, delta)
        await until(pilot, lambda: isinstance(app.screen, MigrateDialog))
        await shows(app, pilot, "If you move it to delta")
        assert not [call for call in client.calls if call[0] == "migrate"]


async def test_a_job_dropped_on_a_node_that_refuses_says_why_and_asks_nothing() -> None:
    client = demo.DemoClient(replace(STILL, jobs=(replace(FFMPEG, state=JobState.MOVING), *STILL.jobs[1:])))
    async with running(client, "4", size=LARGE) as (app, pilot):
        await shows(app, pilot, "and arrows")
        lines = text(app).splitlines()
        job = next((line.index("ffmpeg"), y) for y, line in enumerate(lines) if "ffmpeg" in line)
        delta = next((line.index("4 delta"), y) for y, line in enumerate(lines) if "4 delta" in line)
        await drag(app, job, delta)
        await shows(app, pilot, "Not possible for ffmpeg: it is moving")
        assert not client.calls
