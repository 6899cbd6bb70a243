"""The graphs of screen 1: one for each node, their time axis, and the chart of all nodes."""

import re

import pytest

from omcore.types import Series, Step, replace
from omview.model.cluster import MetricHistory, Moments
from omview.screens.cluster_picture import ClusterPicture
from omview.widgets import dots
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Sheet, to_ascii
from tests.support import demo
from tests.support.appkit import running, until


def screen(loads, size=(120, 36), seconds=60, moves=()):
    nodes = tuple(replace(demo.node(n % 4 + 1), number=n + 1, name=f"n{n + 1}") for n in range(len(loads)))
    book = MetricHistory()
    book.seed([Series(n, 1.0, (load,) * seconds) for n, load in enumerate(loads, 1)], demo.NOW)
    view = demo.view(nodes=nodes, moves=moves, events=())
    sheet = Sheet(*size)
    ClusterPicture().draw(sheet, DrawContext(view, book, Moments(), demo.NOW, node=1))
    return sheet


def card(sheet, number):
    area = next(area for area in sheet.areas if area.hit == ("node", number))
    return "\n".join("".join(row[area.x : area.x + area.width]) for row in sheet.chars[area.y : area.y + area.height])


@pytest.mark.parametrize(("count", "size"), [(3, (80, 24)), (5, (120, 36)), (12, (200, 55))])
def test_every_node_has_a_graph_above_the_chart_of_all(count, size):
    sheet = screen([1.0] * count, size)
    assert all("⣿" * 15 in card(sheet, number + 1) for number in range(count))
    assert "Load of all nodes" in sheet.text()


@pytest.mark.parametrize(("most", "size"), [(4, (80, 24)), (9, (120, 36)), (16, (200, 55))])
def test_larger_clusters_get_rows(most, size):
    assert "# node" not in screen([1.0] * most, size).text()
    assert "# node" in screen([1.0] * (most + 1), size).text()


def test_a_peak_does_not_flatten_the_other_graphs():
    assert card(screen([40.0, 1.5]), 2) == card(screen([1.0, 1.5]), 2)


@pytest.mark.parametrize(("seconds", "minutes"), [(0, 1), (60, 1), (61, 2), (290, 5), (900, 10)])
def test_the_time_axis_grows_with_the_data(seconds, minutes):
    assert f" {minutes} min ago" in screen([1.0, 1.0], seconds=seconds).text()


def test_columns_below_a_second_rise_evenly_and_bridge_a_missed_second():
    book = MetricHistory()
    book.seed([Series(1, 1.0, (1.0, None, 2.0, 4.0))], 6000.0)
    assert book.columns(1, "load", 120, 6000.0, 60.0).values[-7:] == pytest.approx((1, 1, 1, 1.5, 2, 3, 4), abs=0.01)


def test_a_move_is_marked_at_its_time_with_the_name_of_its_job():
    done = replace(demo.MOVES[1], name="pool/4711", started_age_s=38.0, total_s=8.0)
    others = replace(done, id="a", name="undone", step=Step.BACK), replace(done, id="b", name="old", started_age_s=70.0)
    text = screen([1.0, 0.2], moves=(done, *others)).text()
    assert re.findall(r"┌(\w+ → \w+)", text) == ["pool → n2"]
    assert 55 <= next(line for line in text.splitlines() if "min ago" in line).index("▴") <= 60


def test_labels_of_simultaneous_moves_do_not_hide_each_other():
    moves = tuple(replace(demo.MOVES[1], id=str(n), name=f"job{n}") for n in range(6))
    text = screen([1.0, 0.2], moves=moves).text()
    assert all(f"{move.name} → n2" in text for move in moves)


def test_dots_tell_zero_from_a_gap():
    assert dots.filled((None, None, 0.0, 1.0, 1.5, 9.0), 2, 2.0) == [" ⣸⣿", "  ⣼"]
    assert to_ascii("⣀⣸⣿") == ".:#"


async def test_the_history_of_a_young_cluster_begins_with_ten_minutes():
    client = demo.DemoClient()
    client.recorded = lambda span_s, columns: replace(demo.recorded(span_s, columns), oldest=demo.NOW - 300)
    async with running(client, "7") as (_, pilot):
        await until(pilot, lambda: ("past", 600.0, 0.0, False) in client.calls)


def test_the_peak_of_the_first_minute_is_not_drawn_before_the_start():
    book, past = MetricHistory(), demo.recorded(60.0, 1)
    book.seed([Series(1, 1.0, (1.0,) * 20)], 6010.0)
    book.recall(demo.node(1), replace(past, start=5940.0, nodes=(replace(past.nodes[0], loads=(4.0,)),)), 6010.0)
    assert set(book.columns(1, "load", 60, 6010.0).values) == {None, 1.0}
