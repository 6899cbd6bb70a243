"""Nodes that are tagged: seen in every layout, and one question before a verb acts on all of them."""

from __future__ import annotations

import pytest

from omcore.types import ClusterView, DrainRow, DrainView, JobId, Leaving, NodeSettings, NodeState, replace
from omview.model.tags import Tags
from tests.support import demo
from tests.support.appkit import running, shows, text

NODES = demo.view().nodes


def with_settings(*settings: NodeSettings) -> ClusterView:
    """The nodes one after the other with these."""
    nodes = [replace(node, info=replace(node.info, settings=one)) for node, one in zip(NODES, settings, strict=False)]
    return demo.view(nodes=(*nodes, *NODES[len(nodes) :]))


def told(client: demo.DemoClient, name: str) -> list[tuple[object, ...]]:
    return sorted((call[1:] for call in client.calls if call[0] == name), key=str)


def test_tags_are_turned_ranged_and_forgotten() -> None:
    tags: Tags[int, str] = Tags()
    tags.turn({3: "c"}, 3)
    assert tags.up_to([1, 2, 3, 4, 5], 0) == [1, 2, 3]
    tags.turn({3: "c", 4: "d"}, 4)  # one of them was: now both are
    assert set(tags) == {3, 4}
    tags.turn_all({4: "d"})  # all that are shown are tagged: none is any more, nor is what is hidden
    assert not tags
    tags.turn({1: "a", 2: "b"}, 1)
    tags.renew({1: "A"}, {1})
    assert tags == {1: "A"}


@pytest.mark.parametrize(
    ("layout", "size", "mark"),
    [
        ("c", (160, 50), "▌+• 1 atlas"),
        ("w", (80, 24), "•  1+atlas"),
        ("v", (100, 40), "++"),
        ("V", (100, 40), "+2.3"),
    ],
)
async def test_a_tag_is_seen_in_every_layout(layout: str, size: tuple[int, int], mark: str) -> None:
    async with running(demo.DemoClient(), layout, size=size) as (app, pilot):
        assert mark not in text(app)
        await pilot.press("space")
        assert app.node == 2  # on to the next
        await pilot.press("home")
        assert mark in text(app)
        assert "+ 1 tagged" in text(app)
        await pilot.press("space")
        assert "tagged" not in text(app)


async def test_one_question_names_all_that_are_tagged_and_the_default_is_no() -> None:
    client = demo.DemoClient(with_settings(NodeSettings(), NodeSettings(stay=True)))
    async with running(client, "asterisk", "S") as (app, pilot):
        await shows(app, pilot, "Stay: stop automatic moves from 4 nodes?")
        assert all(node.name in text(app) for node in NODES)
        assert "already set" in text(app)
        await pilot.press("enter")
        assert not told(client, "set_node")
        await pilot.press("S", "y")
        await shows(app, pilot, "Nothing leaves 3 nodes automatically now. Press S")
        assert told(client, "set_node") == [(number, ("stay", "on")) for number in ("1", "3", "4")]
        await pilot.press("escape", "escape")
        await pilot.press("S")  # now of one node, at once
        await shows(app, pilot, "Nothing leaves atlas automatically now.")


async def test_what_all_of_them_have_is_taken_back() -> None:
    client = demo.DemoClient(with_settings(NodeSettings(block=True), NodeSettings(block=True)))
    async with running(client, "space", "space", "B") as (app, pilot):
        await shows(app, pilot, "Accept guests on 2 nodes again?")
        await pilot.press("y")
        await shows(app, pilot, "Guests may come to 2 nodes again.")
        assert told(client, "set_node") == [("1", ("block", "off")), ("2", ("block", "off"))]


async def test_settings_that_differ_stay_so_until_they_are_changed() -> None:
    client = demo.DemoClient(with_settings(NodeSettings(stay=True, quiet=True), NodeSettings(quiet=True)))
    async with running(client, "space", "space", "n") as (app, pilot):
        await shows(app, pilot, "Settings of atlas, birch.")
        rows = {line.split()[1]: line.split()[2] for line in text(app).splitlines() if "▌   " in line}
        assert (rows["stay"], rows["quiet"], rows["block"]) == ("-", "on", "off")
        await pilot.press("y")  # nothing was changed
        assert not told(client, "set_node")
        await pilot.press("n", "down", "space", "y")
        await shows(app, pilot, "2 nodes: stay on now.")
        assert told(client, "set_node") == [("1", ("stay", "on")), ("2", ("stay", "on"))]


async def test_a_drain_of_many_says_of_each_what_would_leave(monkeypatch) -> None:
    monkeypatch.setattr("omview.own_programs.user_name", lambda _: "guest")  # who has no programs there
    row = DrainRow(JobId("1" * 32), "ffmpeg", 1, 4, Leaving.WAITS, 64 << 20, 0.2, 0.9)
    held = DrainRow(JobId("2" * 32), "mysqld", 1, None, Leaving.STAYS, why="it is locked")
    lost = replace(NODES[2], state=NodeState.LOST)
    client = demo.DemoClient(demo.view(nodes=(*NODES[:2], lost, NODES[3])))
    client.drained = {"plan": (DrainView(1, "atlas", "drain", (row, held), expected_s=3.0),)}
    async with running(client, "space", "space", "space", "D") as (app, pilot):
        await shows(app, pilot, "1 of 2 jobs can leave birch, about 3.0 s; mysqld cannot")
        assert "it is not responding" in text(app)
        await pilot.press("y")
        await shows(app, pilot, "safe to reboot")
        assert {call[:2] for call in told(client, "drain")} == {(n, what) for n in "12" for what in ("plan", "drain")}


async def test_jobs_of_all_tagged_nodes_are_brought_home_together() -> None:
    async with running(demo.DemoClient(), "space", "space", "H") as (app, pilot):
        await shows(app, pilot, "Bring 4 jobs home?")
