"""The picture of screen 1: all nodes as cards, rows, bars or a map, and what happened lately."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from omcore.language.fields import NODES
from omcore.types import ClusterView, NodeState, NodeView, replace
from omview import format as fmt
from omview.commands import key_for
from omview.model.card_grid import card_grid, leaving_room
from omview.model.cluster import live_jobs
from omview.model.node_bars import DISPLAYS
from omview.model.process_rows import Filter
from omview.saved_layouts import State
from omview.widgets import heatmap, node_rows, skyline
from omview.widgets.bars import LOAD_TOP, PEAK_TOP, nice_top
from omview.widgets.cards import ROOMY, card
from omview.widgets.charts.all_loads import LEAST, cluster_chart
from omview.widgets.draw_context import DrawContext
from omview.widgets.first_steps import draw_first_steps
from omview.widgets.glance import short_rows
from omview.widgets.glance.list_lines import list_lines
from omview.widgets.moves import now_line, now_section
from omview.widgets.process_table import scroll_bar
from omview.widgets.sheet import Sheet
from omview.widgets.sums import best_strip, sums_line

ORDER_S, HOLD_S = 2.0, 3.0
LAYOUTS = ("auto", "cards", "rows", "bars", "map")
MOST_CARDS = 16  # more nodes are easier to compare as rows
MOST_SHORT = 40  # more nodes are easier to compare as bars
EXAMPLES = ("gpu", "load>1", "free>8G", "name=atlas[1-4]", "!lost", "stay")
MAP_LEAST = 10  # rows; below that a list tells more


class ClusterPicture:
    """Draws screen 1, and holds its layout options and the nodes' last positions."""

    def __init__(self) -> None:
        self.layout = "auto"
        self.display = "l"  # what bars and cells show, by its letter
        self.cell = 0  # index of the map's cell size
        self.by_load, self.ordered_at = False, 0.0
        self._order: dict[int, int] = {}
        self.lost, self.totals = True, False
        self.filter = Filter(NODES, EXAMPLES)
        self.grid: list[list[int]] = []  # node numbers by screen position
        self.line: int | None = None
        self.shown, self.fit = "rows", False

    def state(self) -> State:
        """Return the layout, to be stored."""
        return {
            "layout": self.layout,
            "bars": self.display,
            "cells": self.cell,
            "by load": self.by_load,
            "without lost": not self.lost,
            "totals": self.totals,
        }

    def restore(self, state: State) -> None:
        """Apply a stored layout."""
        layout, bars, cells = state.get("layout"), state.get("bars"), state.get("cells")
        self.layout = str(layout) if layout in LAYOUTS else "auto"
        self.display = str(bars) if str(bars) in DISPLAYS else "l"
        self.cell = max(0, min(len(heatmap.SIZES) - 1, cells)) if isinstance(cells, int) else 0
        self.by_load, self.ordered_at = state.get("by load") is True, 0.0
        self.lost, self.totals = state.get("without lost") is not True, state.get("totals") is True

    def in_order(self, view: ClusterView) -> list[NodeView]:
        """Return the nodes that are shown."""
        nodes = [node for node in view.nodes if self._is_listed(node)]
        return sorted(nodes, key=lambda node: self._order.get(node.number, 0)) if self.by_load else nodes

    def _is_listed(self, node: NodeView) -> bool:
        test = self.filter.hides
        return (self.lost or node.state is not NodeState.LOST) and (test is None or test(node))

    def draw(self, sheet: Sheet, look: DrawContext, filter_bar: Callable[[int], int] = lambda y: y) -> None:
        """Draw the rows between header and footer.  `filter_bar` draws at a row, and returns the next free one."""
        wide = sheet.width >= 100
        top = 2 if sheet.height >= 30 else 1
        sums_line(sheet, top, look, totals=self.totals)
        y = top + 2
        if look.view.warnings:
            sheet.ink(
                2 if wide else 1, top + 1, [("! ", "busy b"), (fmt.cut(look.view.warnings[0], sheet.width - 6), "busy")]
            )
            y += 1
        if len(look.view.nodes) > 1 and sheet.height >= 20:  # the row stays, so that the nodes below do not jump
            best_strip(sheet, y - 1, look, look.view.best_move)
            y += 1
        if sheet.height >= 20:
            y += list_lines(sheet, y - 1, max(2, sheet.height // 8), look)
        nodes = self._ordered(look)
        look = replace(look, load_top=_common_top(nodes, look) if len(look.view.nodes) > 1 else 0.0)
        y = filter_bar(y - 1) + 1
        now_height = 1 if sheet.height < 30 else max(3, min(6, sheet.height // 8))
        bottom = sheet.height - 1 - now_height
        alone = 13 if len(look.view.nodes) == 1 and sheet.height >= 30 else 0
        self.line = None
        self._draw_nodes(sheet, y, bottom - 1 - alone, nodes, look)
        if alone:
            draw_first_steps(sheet, bottom - alone)
        if now_height == 1:
            now_line(sheet, bottom, look)
        else:
            now_section(sheet, bottom, now_height, look)

    def _ordered(self, look: DrawContext) -> list[NodeView]:
        """Return the visible nodes.  The order by load changes every few seconds, but not while the cursor moves."""
        old = look.now - self.ordered_at > ORDER_S or len(self._order) != len(look.view.nodes)
        if self.by_load and old:
            ranked = sorted(look.view.nodes, key=lambda node: -(node.sample.load if node.age_s is not None else 0.0))
            self._order = {node.number: place for place, node in enumerate(ranked)}
            self.ordered_at = look.now
        return self.in_order(look.view)

    def _draw_nodes(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: DrawContext) -> None:
        """Draw the nodes in the chosen layout, or the first that has room: cards, rows, bars, map."""
        room = bottom - top
        rows = room - len(nodes) - 2 >= (8 if sheet.height >= 30 else 0)
        bars = len(nodes) <= skyline.room(sheet.width) and room >= skyline.LEAST
        if not nodes and self.filter.text:
            sheet.put(2, top, f"No node matches {fmt.cut(self.filter.text, sheet.width - 30)}.", "muted")
            self.grid = []
        elif not nodes:
            sheet.put(2, top, f"Every node is lost: {key_for('show.lost')} shows them.", "muted")
        elif self._cards(sheet, top, bottom, nodes, look) or (
            not rows and self._short_rows(sheet, top, bottom, nodes, look)
        ):
            return
        elif self.layout == "bars" or (self.layout in {"auto", "cards"} and not rows and bars):
            self._bars(sheet, top, bottom, nodes, look)
        elif self.layout == "map" or (self.layout in {"auto", "cards"} and not rows and room >= MAP_LEAST):
            self._map(sheet, top, bottom, nodes, look)
        else:
            self._rows(sheet, top, bottom, nodes, look)

    def _cards(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: DrawContext) -> bool:
        """Draw cards, and below them the chart of all nodes if there is room.  Return False if nothing was drawn."""
        count, room = len(nodes), bottom - top
        above_chart = leaving_room(count, sheet.width, room, LEAST) if 1 < count <= MOST_CARDS else None
        grid = above_chart or card_grid(count, sheet.width, room)
        self.fit, self.shown = grid is not None, "rows"
        if grid is None:
            return False
        # Of a single node, the details below its row tell more than a small card.
        suits = 1 < count <= MOST_CARDS or grid.height >= ROOMY[1]
        if self.layout != "cards" and not (self.layout == "auto" and suits):
            return False
        self.shown = "cards"
        numbers = [node.number for node in nodes]
        self.grid = [numbers[at : at + grid.columns] for at in range(0, count, grid.columns)]
        counts = Counter(job.node for job in live_jobs(look.view))
        most = max(4, *(counts[node.number] for node in nodes))
        for index, node in enumerate(nodes):
            row, column = divmod(index, grid.columns)
            # A last row of fewer cards is filled, too.
            left, right = ((sheet.width - 2) * edge // len(self.grid[row]) for edge in (column, column + 1))
            card(
                sheet,
                x=2 + left,
                y=top + row * (grid.height + 1),
                width=right - left - 2,
                height=grid.height,
                node=node,
                look=look,
                most=most,
                narrowest=grid.width,
            )
        if above_chart:
            cluster_chart(sheet, top + grid.rows, room - grid.rows, nodes, look)
        return True

    def _rows(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: DrawContext) -> None:
        self.grid = [[node.number] for node in nodes]
        room = bottom - top
        detail = max(8, room - len(nodes) - 2)
        listed = min(len(nodes), max(3, room - detail - 2))
        if room - listed - 2 < 8 or listed < len(nodes) < room:
            detail, listed = 0, min(len(nodes), room)
        else:
            detail = room - listed - 2
        index = next((i for i, node in enumerate(nodes) if node.number == look.node), 0)
        first = max(0, min(index - listed // 2, len(nodes) - listed))
        display = DISPLAYS[self.display]
        scale = nice_top([display.of(node) for node in nodes], display.least)
        node_rows.rows(
            sheet, y=top, height=listed + 1, nodes=nodes, look=look, scale=scale, first=first, display=display
        )
        scroll_bar(sheet, sheet.width - 1, top + 1, listed, first, len(nodes))
        self.line = top + 1 + index - first
        if detail:
            self._detail(sheet, top + listed + 2, detail, nodes, look)

    def _short_rows(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: DrawContext) -> bool:
        """Draw short rows, and the details below them if there is room.  Return False if nothing was drawn."""
        if self.layout not in {"auto", "cards"} or len(nodes) > MOST_SHORT or self.display != "l":
            return False
        room = bottom - top
        above = short_rows.plan(nodes, sheet.width, room - self._split(room) - 1)
        how = above if above and above.room else short_rows.plan(nodes, sheet.width, room)
        if how is None:
            return False
        self.grid = [[node.number for node in nodes[row :: how.lines]] for row in range(how.lines)]
        short_rows.short_rows(sheet, top, nodes, look, how)
        if room - how.lines - 2 >= 8:
            self._detail(sheet, top + how.lines + 2, room - how.lines - 2, nodes, look)
        return True

    def _detail(self, sheet: Sheet, y: int, height: int, nodes: list[NodeView], look: DrawContext) -> None:
        """Draw details of the node under the cursor."""
        chosen = next((node for node in nodes if node.number == look.node), nodes[0])
        node_rows.detail(sheet, y, height, chosen, look)

    def _split(self, room: int) -> int:
        """Return how many rows the details below the nodes get."""
        return max(9, min(14, room // 3)) if room >= 20 else 0

    def _bars(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: DrawContext) -> None:
        self.shown = "bars"
        detail = self._split(bottom - top)
        fit = skyline.room(sheet.width)
        index = next((i for i, node in enumerate(nodes) if node.number == look.node), 0)
        first = max(0, min(index - fit // 2, len(nodes) - fit))
        self.grid = [[node.number for node in nodes]]
        height = bottom - top - detail - bool(detail)
        skyline.skyline(sheet, top, height, nodes[first : first + fit], look, DISPLAYS[self.display])
        if detail:
            self._detail(sheet, bottom - detail, detail, nodes, look)

    def _map(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: DrawContext) -> None:
        self.shown = "map"
        how = heatmap.plan(nodes, sheet.width, bottom - top, self.cell)
        self.grid = heatmap.heatmap(sheet, top, nodes, look, DISPLAYS[self.display], how)
        if how.side:
            heatmap.census(
                sheet, x=sheet.width - how.side, y=top, width=how.side - 2, height=bottom - top, nodes=nodes, look=look
            )
        detail = min(30, bottom - top - how.height - 1)
        if detail >= 8:
            below = Sheet(sheet.width - how.side - (1 if how.side else 0), detail)
            self._detail(below, 0, detail, nodes, look)
            sheet.paste(below, 0, top + how.height + 1)


def _common_top(nodes: list[NodeView], look: DrawContext) -> float:
    """Return the load at the top of all nodes' graphs.  One node's peak must not flatten the others."""
    loads = [node.sample.load for node in nodes if node.age_s is not None and node.state is not NodeState.LOST]
    if len(nodes) <= MOST_SHORT and max(loads, default=0.0) <= LOAD_TOP:
        recent = (value for node in nodes for value in look.columns(node, "load", 30).values)
        if max(filter(None, recent), default=0.0) <= LOAD_TOP:
            return LOAD_TOP
    return nice_top(sorted(loads)[: (len(loads) + 1) // 2], PEAK_TOP)
