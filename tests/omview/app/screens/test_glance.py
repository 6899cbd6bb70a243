"""Screen 1 says where there is room, and how the lists do."""

from __future__ import annotations

import re

import pytest

from omcore.types import Gauges, JobState, NodeSettings, QueueView, Resources, Series, replace
from omview.model.job_rows import recent_failures
from omview.widgets.glance.room import free_cores
from tests.support import demo
from tests.support.appkit import many, running, shows, text

SIZES = [(80, 24), (120, 36), (200, 55)]
FAILED = replace(
    demo.SWEEP, queue=QueueView(True, done=38, failed=2), state=JobState.ENDED, status=1, ended_at=demo.NOW - 7200
)


class Peaked(demo.DemoClient):
    async def history(self, *_, **__):
        return tuple(Series(node, 5.0, (1.0,) * 60 + (9.0 if node == 1 else 1.0,) * 9 + (1.0,) * 51) for node in (1, 2))


@pytest.mark.parametrize("size", SIZES)
async def test_all_graphs_have_one_scale_and_a_peak_that_is_cut_off_is_marked(size):
    async with running(Peaked(demo.view(nodes=(demo.node(1), demo.node(2)))), size=size) as (app, pilot):
        await shows(app, pilot, "▲")
        top = next(line for line in text(app).splitlines() if "▲" in line)
        first, second = re.findall(r"\d\.\d\b", top)
        assert first == second
        assert 2 <= float(first) <= 3.5
        assert top.rindex("▲") < size[0] // 2


@pytest.mark.parametrize("size", SIZES)
async def test_cards_say_what_is_free_and_lists_how_far_they_are(size):
    async with running(demo.DemoClient(demo.with_queue()), size=size) as (app, _):
        shown = text(app)
    assert re.search(r"14( of |/)16 cores,? 100( GiB|G) free", shown)
    assert "▮▮" + "▯" * 14 + " " in shown
    assert " ▮▮▯▯ " in shown
    assert re.search(r"sweep .*212/500 done  × 3 failed  25 min left  2 running", shown)
    assert "resize" not in shown
    assert "Balancing off" in shown


def test_reserved_cores_are_not_free():
    assert free_cores(demo.node(4, gauges=Gauges(reserved=Resources(10)))) == 6
    assert free_cores(demo.node(1)) == 0


@pytest.mark.parametrize(("on", "words"), [(4, "Balancing on  "), (3, "Balancing on 3/4")])
async def test_balancing_and_a_list_that_has_failed_are_shown(on, words):
    nodes = [demo.node(number) for number in (1, 2, 3, 4)]
    nodes[:on] = (replace(one, info=replace(one.info, settings=NodeSettings(balance=True))) for one in nodes[:on])
    async with running(demo.DemoClient(demo.view(nodes=tuple(nodes), jobs=(FAILED,)))) as (app, _):
        assert words in text(app)
        assert "38/40 done  × 2 failed  ended 2 h" in text(app)


def test_a_failure_is_forgotten_after_days_or_when_its_name_is_used_again():
    assert recent_failures([FAILED], demo.NOW) == [FAILED]
    assert not recent_failures([FAILED], demo.NOW + 3 * 86400)
    assert not recent_failures([demo.SWEEP, FAILED], demo.NOW)


@pytest.mark.parametrize("size", SIZES)
async def test_24_nodes_have_their_whole_names_and_a_graph(size):
    async with running(demo.DemoClient(view := many(24)), size=size) as (app, _):
        assert all(node.name in text(app) for node in view.nodes)
        assert re.search(r"atlas002 .*[▁-▇]{4}", text(app))
        assert "14/16" in text(app)
