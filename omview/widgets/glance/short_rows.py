"""Nodes as short rows in several columns: each has its whole name, a small load graph and its room."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from omcore.types import NodeState, NodeView
from omview import format as fmt
from omview.model.cluster import node_sign
from omview.model.node_words import state_words
from omview.widgets.bars import CUT_OFF, level, trend
from omview.widgets.draw_context import DrawContext
from omview.widgets.glance.room import cores_ink, free_bytes
from omview.widgets.node_facts import news
from omview.widgets.sheet import Sheet

LEAST_GRAPH, MOST_GRAPH = 5, 40
_NAME, _LOAD, _ROOM = 6, 6, 12  # columns before the name, for the load, and for free cores and memory


class RowLayout(msgspec.Struct, frozen=True):
    """How many rows each column has, and the widths of a column and its parts."""

    lines: int
    width: int
    name: int
    graph: int
    room: bool


def plan(nodes: Sequence[NodeView], width: int, height: int) -> RowLayout | None:
    """Return the plan with the fewest columns in which all nodes fit, or None."""
    if height < 2:
        return None
    columns, name = -(-len(nodes) // (height - 1)), max(4, *(fmt.cells(node.name) for node in nodes))
    each = (width - 1) // columns
    spare = each - _NAME - name - 1 - _LOAD - 1
    room = spare - _ROOM >= LEAST_GRAPH
    graph = min(MOST_GRAPH, spare - _ROOM * room)
    return RowLayout(-(-len(nodes) // columns), each, name, graph, room) if graph >= LEAST_GRAPH else None


def short_rows(sheet: Sheet, y: int, nodes: Sequence[NodeView], look: DrawContext, how: RowLayout) -> None:
    """Draw the nodes, column by column."""
    for index, node in enumerate(nodes):
        column, row = divmod(index, how.lines)
        x = column * how.width
        if not row:
            at = x + _NAME + how.name + 1
            sheet.put(x + _NAME, y, "node", "faint")
            sheet.put(at, y, fmt.age(look.axis_s), "faint")
            sheet.right(at + how.graph + _LOAD - 1, y, [("load", "faint")])
            if how.room and not look.past:
                sheet.right(at + how.graph + _LOAD + _ROOM, y, [("cores  free", "faint")])
        _row(sheet, x, y + 1 + row, node, look, how)


def _row(sheet: Sheet, x: int, y: int, node: NodeView, look: DrawContext, how: RowLayout) -> None:
    sheet.hit(x, y, how.width, 1, "node", node.number)
    if node.number == look.node:
        sheet.fill(x, y, how.width, 1, "selrow")
        sheet.put(x, y, "▌", "accent")
    sheet.put(x + 1, y, *(("+", "move b") if node.number in look.tagged else node_sign(node, look.view)))
    sheet.right(x + _NAME - 1, y, [(str(node.number), "muted")])
    sheet.put(x + _NAME, y, node.name, "text b")
    at, end = x + _NAME + how.name + 1, x + how.width - 1
    if node.age_s is None or node.state is NodeState.LOST:
        word = news(node, look) if node.age_s is None else (f"lost for {fmt.age(look.age(node))}", "bad")
        sheet.put(at, y, fmt.cut(word[0], end - at), word[1])
        return
    values = look.columns(node, "load", how.graph).values
    graph = trend(values, look.load_top)
    marked = (CUT_OFF if value and value > look.load_top else sign for value, sign in zip(values, graph, strict=True))
    sheet.signs(at, y, "".join(marked), {"text": "calm"}.get(colour := level(node.sample.load), colour))
    at += how.graph + _LOAD
    stale = "~" * (node.state is NodeState.STALE)
    sheet.right(at - 1, y, [(stale + fmt.load(node.sample.load), f"{colour} b")])
    if states := state_words(node):
        sheet.put(at, y, fmt.cut(states[0], max(1, end - at)), "busy")
    elif how.room and not look.past:
        sheet.right(at + _ROOM - 6, y, cores_ink(node))
        sheet.right(at + _ROOM, y, [(fmt.mem(free_bytes(node)), "text")])
