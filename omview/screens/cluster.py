"""Screen 1: all nodes as cards, rows, bars or a map, and what happens now."""

from __future__ import annotations

from omcore.language.fields import NODES
from omcore.types import ClusterView, NodeState, NodeView, replace
from omview import format as fmt
from omview.commands import Situation, key_for
from omview.dialogs import node_actions
from omview.model.cluster import jobs_on
from omview.model.node_bars import DISPLAYS
from omview.model.processes import Filter
from omview.model.tags import Tags
from omview.saved_layouts import State
from omview.screens.base import bindings
from omview.screens.filtered import FilteredScreen
from omview.widgets import heatmap, node_rows, skyline
from omview.widgets.bars import LOAD_TOP, nice_top
from omview.widgets.cards import LEAST, card
from omview.widgets.draw_context import Look
from omview.widgets.first_steps import draw_first_steps
from omview.widgets.moves import now_line, now_section
from omview.widgets.process_table import scroll_bar
from omview.widgets.sheet import Hit, Sheet
from omview.widgets.sums import best_strip, sums_line

ORDER_S, HOLD_S = 2.0, 3.0
LAYOUTS = ("auto", "cards", "rows", "bars", "map")
HIGHEST = 36  # rows of a card: a higher chart tells no more
EXAMPLES = ("gpu", "load>1", "free>8G", "name=atlas[1-4]", "!lost", "stay")
MAP_LEAST = 10  # rows; below that a list tells more


class ClusterScreen(FilteredScreen):
    """The nodes in the first layout in which all fit, or in the chosen one."""

    NAME = "cluster"
    BINDINGS = bindings("cluster")

    def __init__(self) -> None:
        super().__init__()
        self._layout = "auto"
        self._display = "l"  # what bars and cells show, by its letter
        self._cell = 0  # of the map's cells
        self._by_load, self._ordered_at = False, 0.0
        self._order: dict[int, int] = {}
        self._lost, self._totals = True, False
        self._filter = Filter(NODES, EXAMPLES)
        self._grid: list[list[int]] = []  # the nodes as they lie on the screen
        self._line: int | None = None
        self._shown, self._fit = "rows", False
        self._tags: Tags[int, NodeView] = Tags()

    def state(self) -> State:
        return {
            **super().state(),
            "layout": self._layout,
            "bars": self._display,
            "cells": self._cell,
            "by load": self._by_load,
            "without lost": not self._lost,
            "totals": self._totals,
        }

    def restore(self, state: State) -> None:
        super().restore(state)
        layout, bars, cells = state.get("layout"), state.get("bars"), state.get("cells")
        self._layout = str(layout) if layout in LAYOUTS else "auto"
        self._display = str(bars) if bars in DISPLAYS else "l"
        self._cell = max(0, min(len(heatmap.SIZES) - 1, cells)) if isinstance(cells, int) else 0
        self._by_load, self._ordered_at = state.get("by load") is True, 0.0
        self._lost, self._totals = state.get("without lost") is not True, state.get("totals") is True

    def situation(self) -> Situation:
        tagged = len(self.nodes_tagged())
        return replace(
            super().situation(),
            layout=self._shown,
            cards_fit=self._fit,
            filtered=bool(self.text) or tagged > 0,
            tagged=tagged,
        )

    @property
    def filter(self) -> Filter[NodeView]:
        return self._filter

    def filter_changed(self, *, typed: bool) -> None:
        test = self._filter.test
        found = [node.number for node in self.listed() if test is None or test(node)]
        if found and self.om.node not in found:
            self.om.node = found[0]

    def listed(self) -> list[NodeView]:
        return self._in_order(self.om.view) if self.om.view else []

    def _in_order(self, view: ClusterView) -> list[NodeView]:
        nodes = [node for node in view.nodes if self._lets(node)]
        return sorted(nodes, key=lambda node: self._order.get(node.number, 0)) if self._by_load else nodes

    def row(self) -> int:
        return next((place for place, node in enumerate(self.listed()) if node.number == self.om.node), 0)

    def go_to_row(self, place: int) -> None:
        self._go(self.listed()[place].number)

    def _lets(self, node: NodeView) -> bool:
        test = self._filter.hides
        return (self._lost or node.state is not NodeState.LOST) and (test is None or test(node))

    def nodes_tagged(self) -> list[NodeView]:
        if self._tags and self.om.view is not None:
            known = {node.number: node for node in self.om.view.nodes}
            self._tags.renew(known, known)
        return [self._tags[number] for number in sorted(self._tags)]

    def rows_count(self) -> int:
        return len(self.om.view.nodes) if self.om.view else 0

    def cursor_line(self) -> int | None:
        return self._line

    def draw(self, sheet: Sheet, look: Look) -> None:
        look = replace(look, tagged=frozenset(self._tags))
        wide = sheet.width >= 100
        top = 2 if sheet.height >= 30 else 1
        sums_line(sheet, top, look, totals=self._totals)
        y = top + 2
        if look.view.warnings:
            sheet.ink(
                2 if wide else 1, top + 1, [("! ", "busy b"), (fmt.cut(look.view.warnings[0], sheet.width - 6), "busy")]
            )
            y += 1
        if len(look.view.nodes) > 1 and sheet.height >= 20:  # the row stays, so that the nodes below do not jump
            best_strip(sheet, y - 1, look, look.view.best_move)
            y += 1
        nodes = self._ordered(look)
        y = self.draw_filter(sheet, y - 1, len(look.view.nodes)) + 1
        now_height = 1 if sheet.height < 30 else max(3, min(6, sheet.height // 8))
        bottom = sheet.height - 1 - now_height
        alone = 13 if len(look.view.nodes) == 1 and sheet.height >= 30 else 0
        self._line = None
        self._draw_nodes(sheet, y, bottom - 1 - alone, nodes, look)
        if alone:
            draw_first_steps(sheet, bottom - alone)
        if now_height == 1:
            now_line(sheet, bottom, look)
        else:
            now_section(sheet, bottom, now_height, look)

    def _ordered(self, look: Look) -> list[NodeView]:
        """Return the visible nodes.  The order by load changes every few seconds, but not while the cursor moves."""
        old = look.now - self._ordered_at > ORDER_S or len(self._order) != len(look.view.nodes)
        if self._by_load and old:
            ranked = sorted(look.view.nodes, key=lambda node: -(node.sample.load if node.age_s is not None else 0.0))
            self._order = {node.number: place for place, node in enumerate(ranked)}
            self._ordered_at = look.now
        return self._in_order(look.view)

    def _draw_nodes(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: Look) -> None:
        """Draw the nodes in the chosen layout, or the first that has room: cards, rows, bars, map."""
        room = bottom - top
        rows = room - len(nodes) - 2 >= (8 if sheet.height >= 30 else 0)
        bars = len(nodes) <= skyline.room(sheet.width) and room >= skyline.LEAST
        if not nodes and self.text:
            sheet.put(2, top, f"No node matches {fmt.cut(self.text, sheet.width - 30)}.", "muted")
            self._grid = []
        elif not nodes:
            sheet.put(2, top, f"Every node is lost: {key_for('show.lost')} shows them.", "muted")
        elif self._cards(sheet, top, bottom, nodes, look):
            return
        elif self._layout == "bars" or (self._layout in {"auto", "cards"} and not rows and bars):
            self._bars(sheet, top, bottom, nodes, look)
        elif self._layout == "map" or (self._layout in {"auto", "cards"} and not rows and room >= MAP_LEAST):
            self._map(sheet, top, bottom, nodes, look)
        else:
            self._rows(sheet, top, bottom, nodes, look)

    def _cards(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: Look) -> bool:
        self._fit, self._shown = False, "rows"
        columns = max(1, min(len(nodes), (sheet.width - 2) // (LEAST[0] + 2)))
        while columns > 1 and (bottom - top + 1) // -(-len(nodes) // columns) - 1 > HIGHEST:
            columns -= 1  # another row of cards, where this one would leave rows empty
        while columns > 1 and -(-len(nodes) // columns) == -(-len(nodes) // (columns - 1)):
            columns -= 1  # as few columns as rows allow: wider cards
        lines = -(-len(nodes) // columns)
        height = (bottom - top + 1) // lines - 1
        if height < LEAST[1] or sheet.width < LEAST[0] + 4:
            return False
        self._fit = True
        if self._layout not in {"auto", "cards"}:
            return False
        self._shown = "cards"
        height = min(height, HIGHEST)
        width = (sheet.width - 2 - 2 * columns) // columns
        numbers = [node.number for node in nodes]
        self._grid = [numbers[at : at + columns] for at in range(0, len(numbers), columns)]
        loads = [
            value for node in nodes for value in look.book.columns(node.number, "load", width - 32, look.now).values
        ]
        scale = nice_top(loads, LOAD_TOP)
        most = max(4, *(len(jobs_on(look.view, node.number)) for node in nodes))
        for index, node in enumerate(nodes):
            row, column = divmod(index, columns)
            card(sheet, 2 + column * (width + 2), top + row * (height + 1), width, height, node, look, scale, most)
        return True

    def _rows(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: Look) -> None:
        self._grid = [[node.number] for node in nodes]
        room = bottom - top
        detail = max(8, room - len(nodes) - 2)
        listed = min(len(nodes), max(3, room - detail - 2))
        if room - listed - 2 < 8:
            detail, listed = 0, min(len(nodes), room)
        else:
            detail = room - listed - 2
        index = next((i for i, node in enumerate(nodes) if node.number == look.node), 0)
        first = max(0, min(index - listed // 2, len(nodes) - listed))
        display = DISPLAYS[self._display]
        scale = nice_top([display.of(node) for node in nodes], display.least)
        node_rows.rows(sheet, top, listed + 1, nodes, look, scale, first, display)
        scroll_bar(sheet, sheet.width - 1, top + 1, listed, first, len(nodes))
        self._line = top + 1 + index - first
        if detail:
            self._detail(sheet, top + listed + 2, detail, nodes, look)

    def _detail(self, sheet: Sheet, y: int, height: int, nodes: list[NodeView], look: Look) -> None:
        """Draw details of the node under the cursor; its chart has the scale of all charts."""
        chosen = next((node for node in nodes if node.number == look.node), nodes[0])
        some = nodes if len(nodes) <= 16 else [chosen]
        loads = [value for node in some for value in look.book.columns(node.number, "load", 40, look.now).values]
        node_rows.detail(sheet, y, height, chosen, look, nice_top(loads, LOAD_TOP))

    def _split(self, room: int) -> int:
        """Return how many rows the details below the nodes get."""
        return max(9, min(14, room // 3)) if room >= 20 else 0

    def _bars(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: Look) -> None:
        self._shown = "bars"
        detail = self._split(bottom - top)
        fit = skyline.room(sheet.width)
        index = next((i for i, node in enumerate(nodes) if node.number == look.node), 0)
        first = max(0, min(index - fit // 2, len(nodes) - fit))
        self._grid = [[node.number for node in nodes]]
        height = bottom - top - detail - bool(detail)
        skyline.skyline(sheet, top, height, nodes[first : first + fit], look, DISPLAYS[self._display])
        if detail:
            self._detail(sheet, bottom - detail, detail, nodes, look)

    def _map(self, sheet: Sheet, top: int, bottom: int, nodes: list[NodeView], look: Look) -> None:
        self._shown = "map"
        how = heatmap.plan(nodes, sheet.width, bottom - top, self._cell)
        self._grid = heatmap.heatmap(sheet, top, nodes, look, DISPLAYS[self._display], how)
        if how.side:
            heatmap.census(sheet, sheet.width - how.side, top, how.side - 2, bottom - top, nodes, look)
        detail = min(30, bottom - top - how.height - 1)
        if detail >= 8:
            below = Sheet(sheet.width - how.side - (1 if how.side else 0), detail)
            self._detail(below, 0, detail, nodes, look)
            sheet.paste(below, 0, top + how.height + 1)

    # ---- keys and mouse

    def action_leave(self) -> None:
        """Close what is open, then clear the filter, then remove the tags."""
        if self.focused is not None or self.om.toasts or self.text or not self._tags:
            super().action_leave()
        else:
            self._tags.clear()
            self.redraw()

    def _go(self, number: int) -> None:
        self.om.node = number
        self._ordered_at = self.om.clock() + HOLD_S - ORDER_S  # rows do not run away from the cursor
        self.redraw()

    def action_down(self, lines: int) -> None:
        """Go to the node below, or to the next if all are in one line."""
        row, column = next(
            ((y, line.index(self.om.node)) for y, line in enumerate(self._grid) if self.om.node in line), (0, 0)
        )
        if len(self._grid) == 1:
            self.action_right(lines)
        elif self._grid:
            line = self._grid[max(0, min(len(self._grid) - 1, row + lines))]
            self._go(line[min(column, len(line) - 1)])

    def action_right(self, cells: int) -> None:
        """Go to the next node."""
        numbers = [number for line in self._grid for number in line]
        if numbers:
            index = numbers.index(self.om.node) if self.om.node in numbers else 0
            self._go(numbers[max(0, min(len(numbers) - 1, index + cells))])

    def action_ends(self, last: int) -> None:
        """Go to the first or last node."""
        self.action_right(self.rows_count() if last else -self.rows_count())

    # ---- many at once

    def action_tag(self) -> None:
        """Tag or untag the node, and go to the next."""
        if (node := node_actions.node_at(self.om)) is not None:
            self._tags.turn({node.number: node}, node.number)
            self.action_right(1)

    def copied(self) -> tuple[str, str]:
        names = [node.name for node in self.nodes_tagged()]
        return (fmt.count(len(names), "name"), ",".join(names)) if names else super().copied()

    def action_tag_all(self) -> None:
        """Tag all visible nodes; untag them if all are tagged."""
        self._tags.turn_all({node.number: node for node in self.listed()})
        self.redraw()

    def action_tag_range(self) -> None:
        """Tag the nodes from the one tagged last to this one."""
        nodes = {node.number: node for node in self.listed()}
        self._tags.update({number: nodes[number] for number in self._tags.up_to(list(nodes), self.row())})
        self.redraw()

    # ---- what is shown

    def action_display(self, letter: str) -> None:
        """Choose the figure that bars and cells show.  Cards show all figures, so bars replace them."""
        self._display = letter
        if self._shown == "cards" and letter != "l":
            self._layout = "bars"
        self.redraw()

    def action_size(self, step: int) -> None:
        """Make the cells of the map larger or smaller."""
        self._cell = max(0, min(len(heatmap.SIZES) - 1, self._cell - step))
        self.redraw()

    def action_by_load(self) -> None:
        """Sort by load, or by number."""
        self._by_load, self._ordered_at = not self._by_load, 0.0
        self.redraw()

    def action_lost(self) -> None:
        """Show or hide lost nodes."""
        self._lost = not self._lost
        self.redraw()

    def action_totals(self) -> None:
        """Show sums of the cluster instead of means."""
        self._totals = not self._totals
        self.redraw()

    def action_yardstick(self) -> None:
        """Explain what a speed and a load of 1.00 mean."""
        view = self.om.view
        speeds = [node.sample.speed for node in view.nodes if node.age_s is not None] if view else []
        text = "Speed 1.00 is the standard core. A load of 1.00 is one task that runs or waits for each core."
        if speeds:
            least, most = f"{min(speeds):.2f}", f"{max(speeds):.2f}"
            text += f" Here cores have {least}." if least == most else f" Here cores have {least} to {most}."
        self.om.sentence("yardstick", text)

    def clicked(self, hit: Hit, count: int) -> None:
        kind, value = hit
        if kind == "node" and isinstance(value, int):
            self.om.node = value
            if count > 1:
                self.action_open()
        elif kind == "job":
            self.om.chosen_job = str(value)
            self.om.go("processes")
        self.redraw()

    def action_open(self) -> None:
        """Show the node on screen 2."""
        self.om.go("node")

    def action_move_from(self) -> None:
        """Choose a job of this node on screen 3, to move it."""
        if not self.may("move_from"):
            return
        self.om.show_jobs_of = self.om.node
        self.om.go("processes")

    def action_zoom(self) -> None:
        """Show all nodes in one large chart."""
        from omview.dialogs.zoom import ZoomDialog  # plotext: 130 ms to import

        self.app.push_screen(ZoomDialog())

    def action_layout(self, layout: str) -> None:
        """Choose a layout, or let the app choose."""
        self._layout = layout
        self.redraw()
