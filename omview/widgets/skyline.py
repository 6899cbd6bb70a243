"""Nodes as vertical bars side by side: an even row of bars is a balanced cluster."""

from __future__ import annotations

from collections.abc import Sequence

from omcore.types import NodeState, NodeView
from omview import format as fmt
from omview.model.node_bars import Display, groups
from omview.widgets.bars import area, fit_top, nice_top
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Sheet

LEFT = 8
EACH = 3  # columns per node
LEAST = 10  # rows with title, numbers, jobs and names


def room(width: int) -> int:
    """Return how many nodes fit side by side."""
    return (width - LEFT - 2) // EACH


def skyline(sheet: Sheet, y: int, height: int, nodes: Sequence[NodeView], look: DrawContext, display: Display) -> None:
    """Draw the bars, and below them numbers, jobs, guests and names, in `height` rows."""
    sheet.title(2, y, sheet.width - 4, display.title, [(fmt.count(len(nodes), "node"), "muted")])
    names = height >= 14
    rows = height - 4 - names
    values = [display.of(node) for node in nodes]
    top = nice_top(values, display.least)
    scale = fit_top(display.drawn(top), rows) if display.colour == "load" else display.drawn(top)
    drawn: list[float | None] = []
    for value in values:
        drawn += [display.drawn(value or 0.0)] * 2 + [0.0]
    area(sheet, x=LEFT, y=y + 1, height=rows, values=drawn, top=scale, colour=display.colour)
    _scale(sheet, y + 1, rows, scale, display, top)
    for index, (node, value) in enumerate(zip(nodes, values, strict=True)):
        _foot(sheet, x=LEFT + index * EACH, y=y + 1, rows=rows, node=node, value=value, look=look)
    sheet.put(2, y + 2 + rows, "jobs", "faint")
    sheet.put(2, y + 3 + rows, "guest", "faint")
    if names:
        _names(sheet, y + 4 + rows, nodes)


def _scale(sheet: Sheet, y: int, rows: int, scale: float, display: Display, top: float) -> None:
    sheet.right(LEFT - 1, y, [(display.form(top) if not display.log else "", "faint")])
    if display.colour == "load" and rows > 4:
        sheet.right(LEFT - 1, y + rows - 1 - max(1, round(rows / scale)), [("1.0", "faint")])
    sheet.right(LEFT - 1, y + rows - 1, [("0", "faint")])


def _foot(sheet: Sheet, x: int, y: int, rows: int, node: NodeView, value: float | None, look: DrawContext) -> None:
    """Draw a node's number and job counts below its bar, and mark the bar if the node is stale or lost."""
    stale, lost = node.state is NodeState.STALE, value is None
    below = y + rows
    if stale:
        for row in range(y, below):
            for column in (x, x + 1):
                if sheet.chars[row][column] not in " ┈":
                    sheet.put(column, row, "░", "faint")
    if lost:
        sheet.put(x, below - 1, " ×" if node.age_s is not None else " ?", "bad" if node.age_s is not None else "muted")
    chosen = node.number == look.node
    number = str(node.number)[-3:]
    spec = "bg b" if chosen else "bad" if lost else "busy" if stale else "muted"
    if chosen:
        sheet.fill(x, y, 2, rows, "selrow")
        sheet.fill(x + 2 - max(2, len(number)), below, max(2, len(number)), 1, "accent")
    sheet.right(x + 2, below, [(number, spec)])
    if node.number in look.tagged:  # where few bars reach
        sheet.put(x, y, "++", "move b")
    for row, (count, colour) in enumerate(
        ((node.sample.jobs_here, "own"), (node.sample.jobs_guest, "guest")), below + 1
    ):
        text = fmt.UNKNOWN if lost else str(count) if count else fmt.ZERO
        sheet.right(x + 2, row, [(text[:2], colour if count and not lost else "faint")])
    sheet.hit(x, y, EACH, rows + 3, "node", node.number)


def _names(sheet: Sheet, y: int, nodes: Sequence[NodeView]) -> None:
    """Draw the names of groups below their bars, where they fit."""
    x = LEFT
    for group in groups(nodes):
        width = len(group.nodes) * EACH - 1
        label = f" {group.label} "
        if fmt.cells(label) + 2 <= width:
            sheet.put(x, y, "└" + "─" * (width - 2) + "┘", "line")
            sheet.put(x + (width - fmt.cells(label)) // 2, y, label, "muted")
        elif len(group.nodes) == 1 and width >= 2:
            sheet.put(x, y, fmt.crop(group.prefix, width), "faint")
        x += width + 1
