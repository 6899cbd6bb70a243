"""Charts of one node: load, cores, CPU, memory, network and disks."""

from __future__ import annotations

from collections.abc import Sequence

from textual.geometry import Region

from omcore.types import HardwareView, NodeState, NodeView, replace
from omview import format as fmt
from omview.model.cluster import Metric
from omview.widgets import hardware as hard
from omview.widgets.bars import level, nice_top
from omview.widgets.cards import load_graph, load_scale, mark_cut_off
from omview.widgets.charts.area import LEFT, Axes, area_chart, rows_of
from omview.widgets.dots import ACROSS
from omview.widgets.draw_context import DrawContext
from omview.widgets.node_facts import memory, rate_ink
from omview.widgets.sheet import Ink, Sheet

Rates = tuple[tuple[str, Metric, float | None], ...]
"""Charts of bytes per second, each as (title, metric, current value)."""
_CORE_ROWS = 4
_LEAST_BPS = 1e4  # on a smaller scale an idle network would look busy
_LEAST = 5  # rows of a small chart with its title
_LOAD_STEP_S, _STEP_S = 5, 10  # in a large window plotext takes 15 ms for the load, and 25 ms for the other charts


def load_chart(sheet: Sheet, x: int, y: int, width: int, height: int, node: NodeView, look: DrawContext) -> None:
    """Draw title, area chart and time axis in `height` rows."""
    if node.state is NodeState.LOST and look.past:
        head: Ink = [("no data then", "muted")]
    elif node.state is NodeState.LOST:
        head = [("lost, silent for " + fmt.age(look.age(node)), "bad")]
    else:
        head = [
            (fmt.load(node.sample.load), f"{level(node.sample.load)} b"),
            (" " + look.book.direction(node.number, node.sample.load, look.now), "muted"),
        ]
        if sheet.width < 120:
            head += [
                ("   cpu ", "muted"),
                (fmt.percent(node.sample.cpu_percent), "text"),
                ("%", "faint"),
                ("   mem ", "muted"),
                *memory(node.sample.mem_used_bytes, node.sample.mem_total_bytes, look),
            ]
    pane(sheet, x, y, width, height=height, title="Load per core", head=head, metric="load", look=look)
    values = _values(node, "load", width, look)
    rows = rows_of(height - 1)
    top = load_scale(values, rows, look)
    one = ((1.0, "1.0"),) if rows > 3 and rows / top * (top - 1) > 1 and top <= rows else ()
    loads = (0.0, "0.0"), *one, (top, f"{top:.1f}" if top < 9.95 else f"{top:.0f}")
    times = fmt.clock(look.now - look.axis_s, False), f"{look.when} {fmt.clock(look.now, False)}"
    area_chart(sheet, Region(x, y + 1, width, height - 1), values, Axes(loads, times), "load")
    mark_cut_off(sheet, x + LEFT, y + 1, values, top)


def _values(node: NodeView, metric: Metric, width: int, look: DrawContext) -> tuple[float | None, ...]:
    """Return the values of a chart of `width` cells, which changes only every few seconds."""
    stepped = replace(look, now=look.now - look.now % (_LOAD_STEP_S if metric == "load" else _STEP_S))
    return stepped.columns(node, metric, ACROSS * (width - LEFT)).values


def spare_loads(
    sheet: Sheet, x: int, y: int, width: int, bottom: int, nodes: Sequence[NodeView], look: DrawContext
) -> None:
    """Fill the spare rows of a very wide window with the load of as many nodes as fit."""
    nodes = nodes[: max(0, bottom - y) // (_LEAST + 1)]
    if sheet.width < 180 or not nodes:
        return
    rows = (bottom - y) // len(nodes) - 2
    for node in nodes:
        load = fmt.load(None if node.state is NodeState.LOST else node.sample.load)
        sheet.title(x, y, width, fmt.cut_middle(node.name, 30), [("load per core ", "muted"), (load, "text b")])
        load_graph(sheet, x=x + 5, y=y + 1, width=width - 5, height=rows, node=node, look=look)
        y += rows + 2


def pane(
    sheet: Sheet, x: int, y: int, width: int, height: int, title: str, head: Ink, metric: Metric, look: DrawContext
) -> None:
    """Draw the heading of a chart that can be chosen and enlarged."""
    chosen = look.pane == metric
    sheet.title(x, y, width, title, head, "accent b" if chosen else "text b")
    if chosen:
        sheet.put(x - 2, y, "▌", "accent")
    sheet.hit(x, y, width, height, "chart", metric)


def charts(
    sheet: Sheet,
    x: int,
    y: int,
    width: int,
    bottom: int,
    node: NodeView,
    look: DrawContext,
    hardware: HardwareView | None,
) -> None:
    """Draw a node's load, its cores, and as many pairs of smaller charts as fit. `hardware` is its latest report."""
    room = bottom - y
    known = hardware or HardwareView()
    disks = known.disk_read_bps is not None and room >= 36
    height = room if room < 22 else max(10, room * (4 if disks or known.cores else 5) // 10)
    load_chart(sheet, x, y, width, height=height, node=node, look=look)
    y += height + 1
    rows = hard.core_rows(len(known.cores), width, _CORE_ROWS) if known.cores else 0
    if rows and bottom - y - rows >= 2 * _LEAST + 3:
        minutes = max(1, round(len(known.past) * known.past_step_s / 60))
        pane(
            sheet,
            x,
            y,
            width,
            height=rows + 1,
            title="Cores",
            head=[(f"busy, last {minutes} min", "muted")],
            metric="cores",
            look=look,
        )
        hard.draw_past(sheet, x, y + 1, width, _CORE_ROWS, known)
        y += rows + 2
    figures = [] if look.past else hard.more(node, known)
    if figures and (bottom - y - 3) // (3 if disks else 2) >= _LEAST:
        y += hard.trends(sheet, x, y, width, rows=1, figures=figures, node=node, look=look) + 1
    pair = (bottom - y - 1) // (3 if disks else 2)
    if pair < _LEAST:
        return
    half = (width - 3) // 2
    sample = node.sample
    share: Ink = [(fmt.percent(sample.cpu_percent), "text b"), (" %", "faint")]
    used = memory(sample.mem_used_bytes, sample.mem_total_bytes, look)
    total = float(sample.mem_total_bytes) or 1.0
    top = "100%" if look.past else fmt.gib(int(total))
    _small(
        sheet, x, y, width=half, height=pair, what=("CPU", share, "cpu", 100.0, "100%", "calm"), node=node, look=look
    )
    _small(
        sheet,
        x=x + half + 3,
        y=y,
        width=half,
        height=pair,
        what=("Memory", used, "mem", total, top, "mem"),
        node=node,
        look=look,
    )
    y += pair + 1
    network: Rates = (("Network in", "in", sample.net_in_bps), ("Network out", "out", sample.net_out_bps))
    if disks:
        _rates(sheet, x, y, half, height=pair, pair=network, node=node, look=look)
        y += pair + 1
        disk: Rates = (("Disk read", "read", known.disk_read_bps), ("Disk written", "written", known.disk_written_bps))
        _rates(sheet, x, y, half, height=bottom - y, pair=disk, node=node, look=look)
    else:
        _rates(sheet, x, y, half, height=bottom - y, pair=network, node=node, look=look)


def _rates(
    sheet: Sheet,
    x: int,
    y: int,
    half: int,
    height: int,
    pair: Rates,
    node: NodeView,
    look: DrawContext,
) -> None:
    """Draw two charts of bytes per second on one scale."""
    for index, (name, metric, value) in enumerate(pair):
        both = [v for _, m, _ in pair for v in _values(node, m, half, look)]
        most = nice_top(both, _LEAST_BPS)
        head = rate_ink(None if look.past else value, "text b")
        at = x + index * (half + 3)
        _small(
            sheet,
            x=at,
            y=y,
            width=half,
            height=height,
            what=(name, head, metric, most, fmt.short_rate(most), "mem" if index == 0 else "guest"),
            node=node,
            look=look,
        )


def _small(
    sheet: Sheet,
    x: int,
    y: int,
    width: int,
    height: int,
    what: tuple[str, Ink, Metric, float, str, str],
    node: NodeView,
    look: DrawContext,
) -> None:
    title, head, metric, top, label, colour = what
    pane(sheet, x, y, width, height=height, title=title, head=head, metric=metric, look=look)
    values = _values(node, metric, width, look)
    axes = Axes(((0.0, "0"), (top, label)), (f"{fmt.age(look.axis_s)} ago", look.when) if height > _LEAST + 2 else ())
    rows = area_chart(sheet, Region(x, y + 1, width, height - 1), values, axes, colour)
    if all(value is None for value in values):
        sheet.put(x + LEFT + 1, y + rows, "no data" if look.past else "nothing recorded yet", "faint")
