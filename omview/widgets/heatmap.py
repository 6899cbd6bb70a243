"""Hundreds of nodes as a map of coloured cells, and beside it the spread of their loads."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from omcore.types import NodeState, NodeView
from omview import format as fmt
from omview.model.node_bars import Display, groups, heat
from omview.widgets.bars import level, plain_bar, share_bar
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Ink, Sheet

SIZES = (5, 2, 1)  # columns per node; at size 1, two nodes share a cell, one above the other
LEFT = 12
SIDE = 38  # columns for the sums at the right
Grid = list[list[int]]  # node numbers by screen position


def lines(nodes: Sequence[NodeView], width: int, size: int) -> list[tuple[str, Sequence[NodeView]]]:
    """Return the rows of the map: a label and nodes, grouped by name prefix unless that takes too many rows."""
    per = max(1, (width - LEFT) // size)
    found: list[tuple[str, Sequence[NodeView]]] = []
    some = groups(nodes)
    if size == 1 or len(some) > max(8, len(nodes) // 6):  # names that say little, or no room for their rows
        return [(str(nodes[at].number), nodes[at : at + per]) for at in range(0, len(nodes), per)]
    for group in some:
        for at in range(0, len(group.nodes), per):
            name = group.prefix if at == 0 else ""
            found.append((f"{fmt.pad(fmt.cut(name, 6), 6)} {group.nodes[at].number:>4}", group.nodes[at : at + per]))
    return found


class CellLayout(msgspec.Struct, frozen=True):
    """The heat map's layout: cell width, height including the title, and width of the summary at the right."""

    size: int
    height: int
    side: int


def plan(nodes: Sequence[NodeView], width: int, room: int, smallest: int) -> CellLayout:
    """Return the layout with the largest cells in `SIZES[smallest:]`, with details and summary if they fit."""
    for size in SIZES[smallest:]:
        for below, side in ((10, SIDE + 2), (10, 0), (0, SIDE + 2), (0, 0)):
            cells = (width - 4 - side - LEFT) // size * (room - below - 1) * (2 if size == 1 else 1)
            if (side and width < 130) or room - below < 4 or cells < len(nodes):
                continue
            rows = len(lines(nodes, width - 4 - side, size))
            rows = (rows + 1) // 2 if size == 1 else rows
            if rows < room - below:
                return CellLayout(size, rows + 1, side)
    return CellLayout(SIZES[-1], room, 0)


def heatmap(
    sheet: Sheet, y: int, nodes: Sequence[NodeView], look: DrawContext, display: Display, how: CellLayout
) -> Grid:
    """Draw the heat map, scrolled to the selected node. Return the grid of nodes, for the arrow keys."""
    width = sheet.width - 4 - how.side
    words = {5: "", 2: "in tenths   ", 1: "a node is half a cell   "}[how.size] if display.colour == "load" else ""
    sheet.title(2, y, width, display.title, [(f"{words}{len(nodes)} nodes", "muted")])
    rows = lines(nodes, width, how.size)
    fit = (how.height - 1) * (2 if how.size == 1 else 1)
    at = next((row for row, (_, some) in enumerate(rows) if any(node.number == look.node for node in some)), 0)
    first = max(0, min(at - fit // 2, len(rows) - fit)) // 2 * 2
    seen = rows[first : first + fit]
    if how.size == 1:
        _halves(sheet, y + 1, seen, look, display)
    else:
        for row, (label, some) in enumerate(seen, y + 1):
            sheet.put(2, row, label, "muted")
            for column, node in enumerate(some):
                _cell(
                    sheet, x=2 + LEFT + column * how.size, y=row, size=how.size, node=node, look=look, display=display
                )
    return [[node.number for node in some] for _, some in rows]


def _warmth(node: NodeView, display: Display) -> int:
    value = display.of(node) or 0.0
    return heat(value if display.colour == "load" else value / display.least)


def _cell(sheet: Sheet, x: int, y: int, size: int, node: NodeView, look: DrawContext, display: Display) -> None:
    value = display.of(node)
    sheet.hit(x, y, size, 1, "node", node.number)
    if value is None:
        sheet.put(x, y, "×".center(size) if node.age_s is not None else "?".center(size), "bad b")
    else:
        warm = _warmth(node, display)
        if size == 2:
            text = f"{min(99, round(value * 10 if display.colour == 'load' else value)):>2}"
        else:
            text = f"{value:.1f}" if value < 9.95 else f"{value:.0f}"
            text = f"{'~' if node.state is NodeState.STALE else ''}{text}".center(size)
        if node.state is NodeState.STALE:
            sheet.put(x, y, text, "muted i")
        else:
            sheet.fill(x, y, size, 1, f"h{warm}")
            sheet.put(x, y, text, "onheat" if warm >= 5 else "text")
    if node.number == look.node:
        sheet.fill(x, y, size, 1, "accent")
        text = "".join(sheet.chars[y][x : x + size])
        sheet.put(x, y, f"[{text.strip().lstrip('~')}]".center(size) if size > 2 else text, "bg b")
    if node.number in look.tagged:  # a small cell has no room for its value besides
        sheet.put(x, y, "+" if size > 2 else "++", sheet.specs[y][x].partition(" ")[0] + " b")


def _halves(
    sheet: Sheet, y: int, rows: list[tuple[str, Sequence[NodeView]]], look: DrawContext, display: Display
) -> None:
    """Draw two nodes in a cell: the upper as its character, the lower as its background."""
    for at in range(0, len(rows), 2):
        line = y + at // 2
        sheet.put(2, line, rows[at][0], "muted")
        below = rows[at + 1][1] if at + 1 < len(rows) else ()
        for column, node in enumerate(rows[at][1]):
            other = below[column] if column < len(below) else None
            x = 2 + LEFT + column
            sheet.fill(x, line, 1, 1, _ground(other, look, display))
            sheet.put(x, line, "▀", _ground(node, look, display))
            if look.tagged and any(each and each.number in look.tagged for each in (node, other)):
                sheet.put(x, line, "+", "text b")
            sheet.hit(x, line, 1, 1, "node", node.number)


def _ground(node: NodeView | None, look: DrawContext, display: Display) -> str:
    if node is None:
        return "bg"
    if node.number == look.node:
        return "accent"
    return f"h{_warmth(node, display)}" if display.of(node) is not None else "bad"


# ---- beside the map


def census(sheet: Sheet, x: int, y: int, width: int, height: int, nodes: Sequence[NodeView], look: DrawContext) -> None:
    """Draw how the load is spread, the busiest and emptiest nodes, the age of metrics, and who is missing."""
    end = y + height
    known = [node for node in nodes if node.age_s is not None and node.state is not NodeState.LOST]
    away = [node for node in nodes if node.state is not NodeState.UP]
    ranked = sorted(known, key=lambda node: -node.sample.load)
    y = _spread(sheet, x, y, width, known) + 1
    for title, some in (("Hottest", ranked[:6]), ("Most room", ranked[::-1][:4])):
        if y + len(some) + 1 > end:
            return
        sheet.title(x, y, width, title)
        for row, node in enumerate(some, y + 1):
            sheet.put(x, row, fmt.cut_middle(node.name, 10), "text")
            plain_bar(sheet, x + 11, row, width - 18, node.sample.load, 4.0)
            sheet.right(x + width, row, [(fmt.load(node.sample.load), f"{level(node.sample.load)} b")])
            sheet.hit(x, row, width, 1, "node", node.number)
        y += len(some) + 2
    if y + 5 <= end and known and not look.past:
        y = _ages(sheet, x, y, width, known, look) + 1
    if away and y + 2 <= end:
        sheet.title(x, y, width, "Lost and stale", [(str(len(away)), "busy")])
        for row, node in enumerate(away[: end - y - 1], y + 1):
            sign, spec = ("×", "bad") if node.state is NodeState.LOST else ("~", "busy")
            since: Ink = [(f"{sign} ", spec), (fmt.cut_middle(node.name, 16), "text")]
            sheet.ink(x, row, since)
            sheet.right(x + width, row, [(fmt.age(look.age(node)), spec)])


def _spread(sheet: Sheet, x: int, y: int, width: int, known: Sequence[NodeView]) -> int:
    sheet.title(x, y, width, "How load is spread")
    steps = [0.25 * step for step in range(9)]
    counts = [0] * len(steps)
    for node in known:
        counts[min(len(steps) - 1, int(node.sample.load / 0.25))] += 1
    most = max(counts, default=0) or 1
    for row, (step, count) in enumerate(zip(steps, counts, strict=True), y + 1):
        sheet.put(x, row, f"{step:.2f}", "faint")
        spec = "calm" if step < 1 else "busybar" if step < 2 else "hotbar"
        length = round(count / most * (width - 12))
        sheet.put(x + 6, row, "▆" * max(length, 1 if count else 0), spec)
        sheet.right(x + width, row, [(str(count) if count else fmt.ZERO, "text" if count else "faint")])
    return y + len(steps) + 1


def _ages(sheet: Sheet, x: int, y: int, width: int, known: Sequence[NodeView], look: DrawContext) -> int:
    sheet.title(x, y, width, "Age of the data")
    ages = [look.age(node) or 0.0 for node in known]
    low = 0.0
    for row, high in enumerate((2.0, 5.0, 10.0, float("inf")), y + 1):
        share = sum(low < age <= high or (low == 0 == age) for age in ages) / len(ages)
        sheet.put(x, row, f"≤ {high:.0f} s" if high < 1e9 else f"> {low:.0f} s", "faint")
        share_bar(sheet, x + 8, row, width - 14, share, "accent" if high <= 5 else "busy")
        sheet.right(x + width, row, [(f"{share * 100:.0f}%", "text")])
        low = high
    return y + 5
