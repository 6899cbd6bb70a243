"""Screen 1: all nodes as cards, rows, bars or a map, and what happens now."""

from __future__ import annotations

from omcore.types import NodeView, replace
from omview import format as fmt
from omview.commands import Situation
from omview.dialogs import node_actions
from omview.model.tags import Tags
from omview.saved_layouts import State
from omview.screens.base import bindings
from omview.screens.cluster_picture import HOLD_S, ORDER_S, ClusterPicture
from omview.screens.filtered import FilteredScreen
from omview.widgets import heatmap
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Hit, Sheet
lazy from omview.dialogs.zoom import ZoomDialog  # plotext: 130 ms to import


class ClusterScreen(FilteredScreen):
    """Shows all nodes in the selected layout, or in the first layout that fits them."""

    NAME = "cluster"
    BINDINGS = bindings("cluster")

    def __init__(self) -> None:
        super().__init__()
        self.picture = ClusterPicture()
        self.filter = self.picture.filter
        self._tags: Tags[int, NodeView] = Tags()

    def state(self) -> State:
        return super().state() | self.picture.state()

    def restore(self, state: State) -> None:
        super().restore(state)
        self.picture.restore(state)

    def situation(self) -> Situation:
        tagged = len(self.nodes_tagged())
        return replace(
            super().situation(),
            layout=self.picture.shown,
            cards_fit=self.picture.fit,
            filtered=bool(self.text) or tagged > 0,
            tagged=tagged,
        )

    def filter_changed(self, *, typed: bool) -> None:
        test = self.picture.filter.test
        found = [node.number for node in self.listed() if test is None or test(node)]
        if found and self.om.node not in found:
            self.om.node = found[0]

    def listed(self) -> list[NodeView]:
        return self.picture.in_order(self.om.view) if self.om.view else []

    def row(self) -> int:
        return next((place for place, node in enumerate(self.listed()) if node.number == self.om.node), 0)

    def go_to_row(self, place: int) -> None:
        self._go(self.listed()[place].number)

    def nodes_tagged(self) -> list[NodeView]:
        if self._tags and self.om.view is not None:
            known = {node.number: node for node in self.om.view.nodes}
            self._tags.renew(known, known)
        return [self._tags[number] for number in sorted(self._tags)]

    def rows_count(self) -> int:
        return len(self.om.view.nodes) if self.om.view else 0

    def cursor_line(self) -> int | None:
        return self.picture.line

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        tagged = replace(look, tagged=frozenset(self._tags))
        self.picture.draw(sheet, tagged, lambda y: self.draw_filter(sheet, y, len(look.view.nodes)))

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
        self.picture.ordered_at = self.om.clock() + HOLD_S - ORDER_S  # delay sorting while the cursor moves
        self.redraw()

    def action_down(self, lines: int) -> None:
        """Go to the node below, or to the next if all are in one line."""
        row, column = next(
            ((y, line.index(self.om.node)) for y, line in enumerate(self.picture.grid) if self.om.node in line), (0, 0)
        )
        if len(self.picture.grid) == 1:
            self.action_right(lines)
        elif self.picture.grid:
            line = self.picture.grid[max(0, min(len(self.picture.grid) - 1, row + lines))]
            self._go(line[min(column, len(line) - 1)])

    def action_right(self, cells: int) -> None:
        """Go to the next node."""
        numbers = [number for line in self.picture.grid for number in line]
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
        """Choose the metric that bars and cells show.  Cards show all metrics, so bars replace them."""
        self.picture.display = letter
        if self.picture.shown == "cards" and letter != "l":
            self.picture.layout = "bars"
        self.redraw()

    def action_size(self, step: int) -> None:
        """Make the cells of the map larger or smaller."""
        self.picture.cell = max(0, min(len(heatmap.SIZES) - 1, self.picture.cell - step))
        self.redraw()

    def action_by_load(self) -> None:
        """Sort by load, or by number."""
        self.picture.by_load, self.picture.ordered_at = not self.picture.by_load, 0.0
        self.redraw()

    def action_lost(self) -> None:
        """Show or hide lost nodes."""
        self.picture.lost = not self.picture.lost
        self.redraw()

    def action_totals(self) -> None:
        """Show or hide the cluster's total runnable threads and cores in the summary line."""
        self.picture.totals = not self.picture.totals
        self.redraw()

    def action_yardstick(self) -> None:
        """Explain what a speed and a load of 1.00 mean."""
        view = self.om.view
        speeds = [node.sample.speed for node in view.nodes if node.age_s is not None] if view else []
        text = "Speed 1.00 is the standard core. A load of 1.00 is one thread that runs or waits for each core."
        if speeds:
            least, most = f"{min(speeds):.2f}", f"{max(speeds):.2f}"
            text += f" Core speed here: {least}." if least == most else f" Core speed here: {least} to {most}."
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
        self.app.push_screen(ZoomDialog())

    def action_layout(self, layout: str) -> None:
        """Show the nodes as "cards", "rows", "bars" or "map"; "auto" picks the first layout that fits."""
        self.picture.layout = layout
        self.redraw()
