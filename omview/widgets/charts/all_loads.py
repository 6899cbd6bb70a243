"""The loads of all nodes in one chart on screen 1, with the moves between them.

plotext, which draws the charts with axes, would delay the first frame and triple the cost of each later one.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from omcore.types import NodeState, NodeView
from omview import format as fmt
from omview.commands import key_for
from omview.widgets import dots
from omview.widgets.bars import nice_top
from omview.widgets.charts.lines import ChartSeries, MoveMark, draw_marks, draw_names, marks_of, token_of
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Sheet

LEAST = 8  # rows, with the title and the time axis
_LEFT = 5


def cluster_chart(sheet: Sheet, y: int, height: int, nodes: Sequence[NodeView], look: DrawContext) -> None:
    """Draw a line for each node."""
    width = sheet.width - 4
    legend = [("▴", "move"), (" a job moved   ", "muted"), (key_for("node.chart"), "accent b"), (" enlarge", "muted")]
    sheet.title(2, y, width, "Load of all nodes", legend)
    nodes = sorted(nodes, key=lambda node: node.number)
    names = [fmt.cut_middle(node.name, 12) for node in nodes]
    tokens = {node.number: token_of(index) for index, node in enumerate(nodes)}
    cells = width - _LEFT - max(map(fmt.cells, names)) - 6
    loads = [look.columns(node, "load", dots.ACROSS * cells) for node in nodes]
    lines = tuple(map(ChartSeries, names, (one.values for one in loads), tokens.values()))
    chosen = next((index for index, node in enumerate(nodes) if node.number == look.node), 0)
    marks = marks_of(look, look.book.end(look.now, loads[0].span_s, look.axis_s), look.axis_s, tokens)
    chart, top = _drawn(width, height - 2, lines, marks, f"{fmt.age(look.axis_s)} ago", look.when)
    sheet.paste(chart, 2, y + 1)
    latest = [None if node.age_s is None or node.state is NodeState.LOST else node.sample.load for node in nodes]
    draw_names(
        sheet, x=2 + _LEFT + cells + 1, y=y + 1, height=height - 2, lines=lines, chosen=chosen, top=top, latest=latest
    )


@lru_cache(maxsize=1)  # keys and moves redraw the screen far more often than the chart changes
def _drawn(
    width: int, rows: int, lines: tuple[ChartSeries, ...], marks: tuple[MoveMark, ...], first: str, last: str
) -> tuple[Sheet, float]:
    sheet, cells = Sheet(width, rows + 1), len(lines[0].values) // dots.ACROSS
    top = nice_top([value for line in lines for value in line.values], 1.5)
    one = max(row for _, row in dots.line([1.0], rows, top))
    sheet.put(_LEFT, one, "┈" * cells, "line")
    for row, load in {one: 1.0, rows - 1: 0.0, 0: top}.items():
        sheet.right(_LEFT - 1, row, [(f"{load:.1f}" if load < 10 else f"{load:.0f}", "faint")])
    crossing: dict[tuple[int, int], list[tuple[str, str]]] = {}
    for line in lines:
        for cell, bits in dots.line(line.values, rows, top).items():
            crossing.setdefault(cell, []).append((chr(dots.BLANK + bits), line.token))
    for (column, row), pieces in crossing.items():  # a cell has one colour, so lines that meet take turns
        sheet.signs(_LEFT + column, row, *pieces[column // 2 % len(pieces)])
    sheet.put(_LEFT, rows, "─" * cells, "line")
    draw_marks(sheet, _LEFT, 0, cells, rows, marks)
    sheet.put(0, rows, first + " ", "faint")
    sheet.put(_LEFT + cells + 1, rows, last, "faint")
    return sheet, top
