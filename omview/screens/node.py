"""Screen 2: one node with its load, busiest programs, hardware, disks, GPUs, sessions and latest events."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from omcore.errors import OmError
from omcore.types import VIEW_ONLY, HardwareView, JobView, NodeState, NodeView, replace
from omview import format as fmt
from omview.background import start_worker
from omview.commands import by_id, key_for
from omview.model.cluster import (
    WINDOW_S,
    Metric,
    jobs_away,
    jobs_on,
    node_sign,
)
from omview.model.node_words import settings_sentence
from omview.saved_layouts import State
from omview.screens.base import bindings
from omview.screens.node_sections import draw_sections
from omview.screens.polling import PollingScreen
from omview.widgets import hardware as hard
from omview.widgets.draw_context import DrawContext
from omview.widgets.node_charts import charts, load_chart
from omview.widgets.node_facts import machine
from omview.widgets.node_rows import lost_words
from omview.widgets.sheet import Hit, Sheet, ink_width
lazy from omview.dialogs.zoom import ZoomDialog

if TYPE_CHECKING:
    from omcore.protocol.requests import SessionsSeen

_SIDE = 52
SPANS_S = (120.0, 300.0, WINDOW_S, 900.0)
TRENDS_LEAST = 18  # rows: with fewer the lists need them


class NodeScreen(PollingScreen):
    """Shows one node. `[` and `]` switch nodes, Tab selects a chart, Enter zooms it, up and down select a job."""

    NAME = "node"
    BINDINGS = bindings("node")

    def __init__(self) -> None:
        super().__init__()
        self.job = ""
        self.hardware: HardwareView | None = None
        self.seen: SessionsSeen | None = None
        self._asked = 0  # the node that `hardware` and `seen` describe
        self._recalled = 0  # the node whose last minutes were asked for
        self.window_s = WINDOW_S
        self.pane: Metric = "load"  # the chart that enter zooms
        self._panes: list[Metric] = []  # those that are drawn

    def state(self) -> State:
        return {"span": int(self.window_s)}

    def restore(self, state: State) -> None:
        span = state.get("span")
        self.window_s = float(span) if isinstance(span, int) and span in SPANS_S else WINDOW_S

    # ---- data

    def redraw(self) -> None:
        if self.is_current:
            self._look()
        super().redraw()

    def _look(self) -> None:
        if self.om.node != self._asked:
            self._asked, self.hardware, self.seen = self.om.node, None, None
            self.ask(restart=True)

    async def follow(self) -> None:
        if self._asked:  # 0: there is no node yet
            await self.om.feed.node(self._asked, self._take)

    def _take(self, hardware: HardwareView | None, seen: SessionsSeen | None) -> None:
        first = self.hardware is None and self.seen is None
        self.hardware, self.seen = hardware, seen
        if hardware is not None:
            self.om.book.look_at(self._asked, hardware, self.om.clock())
        if self._recalled != self._asked:  # after the node's own history, which has a finer resolution
            self._recalled = self._asked
            start_worker(self, partial(self._recall, self._asked), group="recall", exclusive=True)
        if first:
            self.redraw()  # later updates wait for the next tick

    async def _recall(self, number: int) -> None:
        """Fill the gaps in a node's recent metrics from the local engine's history."""
        with suppress(OmError):  # then they stay unknown
            past = await self.om.feed.client.past(WINDOW_S + 60, int(WINDOW_S) // 60 + 1, 0.0, True)
            node = next((node for node in self.om.view.nodes if node.number == number), None) if self.om.view else None
            if node is not None:
                self.om.book.recall(node, past, self.om.clock())
                self.redraw()

    def _hardware(self, look: DrawContext) -> HardwareView | None:
        return None if self._hidden(look) else self.hardware

    def _hidden(self, look: DrawContext) -> bool:
        """Return True if the fetched node details do not apply: the past is shown, or a lost or different node."""
        node = look.node_view(look.node)
        return look.past or node is None or node.state is NodeState.LOST or self._asked != look.node

    def _jobs(self) -> list[JobView]:
        view = self.om.view
        return [*jobs_on(view, self.om.node), *jobs_away(view, self.om.node)] if view else []

    def rows_count(self) -> int:
        return len(self._jobs())

    def job_at_cursor(self) -> JobView | None:
        jobs = self._jobs()
        return next((job for job in jobs if job.id == self.job), jobs[0] if jobs else None)

    # ---- drawing

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        look = replace(look, window_s=self.window_s, pane=self.pane)
        node = look.node_view(look.node)
        if node is None:
            return
        y = 2 if sheet.height >= 30 else 1
        self._nodes_line(sheet, y, look, node)
        known = self._hardware(look) or HardwareView()
        sheet.ink(2 if sheet.width >= 120 else 1, y + 1, hard.summary(known))
        y += 2
        bottom = sheet.height - 2
        self._settings_line(sheet, bottom, node, look)
        wide, side = sheet.width >= 120, _SIDE if sheet.width < 180 else sheet.width * 3 // 8
        left = sheet.width - side - 4 if wide else sheet.width - 2
        self.cursor_y = None
        if wide:
            charts(sheet, x=2, y=y, width=left - 2, bottom=bottom, node=node, look=look, hardware=self._hardware(look))
            self._lists(sheet, x=sheet.width - side - 1, y=y, width=side, bottom=bottom, node=node, look=look)
        else:
            lines = 0 if look.past or bottom + 1 - y < TRENDS_LEAST else 3
            height = max(5, (bottom - y) * 2 // 5 - lines)
            load_chart(sheet, x=1, y=y, width=left, height=height, node=node, look=look)
            y += height
            if known.cores and lines:
                hard.draw_meters(sheet, 1, y, left, known.cores)
            elif known.cores:
                hard.draw_line(sheet, 1, y, left, known)
            y += bool(known.cores)
            y += (
                hard.trends(
                    sheet, x=1, y=y, width=left, rows=lines, figures=hard.every(node, known), node=node, look=look
                )
                if lines
                else 0
            )
            self._lists(
                sheet, x=1, y=y + (sheet.height >= 30), width=sheet.width - 2, bottom=bottom, node=node, look=look
            )
        self._panes = [area.hit[1] for area in sheet.areas if area.hit[0] == "chart"]  # type: ignore[misc]  # metrics
        if self.pane not in self._panes:
            self.pane = "load"

    def _nodes_line(self, sheet: Sheet, y: int, look: DrawContext, node: NodeView) -> None:
        facts = machine(node, look)
        if not look.past:
            criu = "CRIU " + ".".join(map(str, node.info.criu)) if node.info.criu else "no CRIU"
            criu = VIEW_ONLY if node.view_only else criu
            facts.append([(f"Linux {fmt.cut_middle(node.info.kernel, 16)}", "muted")])
            facts.append([(criu, "muted" if node.info.criu else "busy")])
        tabs: list[tuple[NodeView, str]] = [
            (each, f" {node_sign(each)[0]} {each.number} {fmt.cut_middle(each.name, 14)} ") for each in look.view.nodes
        ]
        room = sheet.width - 4 - (26 if sheet.width >= 76 else 10)
        index = next((i for i, (each, _) in enumerate(tabs) if each.number == node.number), 0)
        first = 0
        while first < index and sum(fmt.cells(text) for _, text in tabs[first : index + 1]) > room:
            first += 1
        x = 1
        for each, text in tabs[first:]:
            if x + fmt.cells(text) > room:
                break
            if each.number == node.number:
                sheet.fill(x, y, fmt.cells(text), 1, "sel")
            sheet.put(x, y, text, "text b" if each.number == node.number else "muted")
            sheet.put(x + 1, y, *node_sign(each))
            sheet.hit(x, y, fmt.cells(text), 1, "node", each.number)
            x += fmt.cells(text) + 1
        right = sheet.width - 2
        for fact in facts:
            size = ink_width(fact)
            if right - size < x + 2:
                return
            right = sheet.right(right, y, fact) - 3

    def _lists(self, sheet: Sheet, x: int, y: int, width: int, bottom: int, node: NodeView, look: DrawContext) -> None:
        if node.state is NodeState.LOST and not look.past:
            y = sheet.paragraph(x, y, lost_words(node, look), width, 4, "bad") + 1
        seen, job = None if self._hidden(look) else self.seen, self.job_at_cursor()
        charted = {area.hit[1] for area in sheet.areas if area.hit[0] == "chart"}
        every = [] if self._hidden(look) else hard.every(node, self.hardware or HardwareView())
        draw_sections(
            sheet,
            x,
            y,
            width,
            bottom=bottom,
            node=node,
            look=look,
            seen=seen,
            job=job,
            figures=[one for one in every if one.metric not in charted],
        )
        self.cursor_y = next((area.y for area in sheet.areas if job and area.hit == ("job", job.id)), None)
        if self.cursor_y is not None:
            sheet.fill(x - 1, self.cursor_y, width + 2, 1, "selrow")
            sheet.put(x - 1, self.cursor_y, "▌", "accent")

    def _settings_line(self, sheet: Sheet, y: int, node: NodeView, look: DrawContext) -> None:
        """Draw a one-sentence summary of the node's settings, and the key that edits them."""
        settings, x = node.info.settings, 2 if sheet.width >= 120 else 1
        if look.past:
            sheet.put(x, y, "Past settings are not recorded.", "faint")
        elif node.info.forbids_pods:
            sheet.put(x, y, fmt.cut(f"It runs no jobs: {node.why_not}", sheet.width - 3), "busy")
        elif not node.can_guest and not settings.guests_why_not:
            text = node.why_not if node.view_only else f"It takes no guests: {node.why_not}"
            sheet.put(x, y, fmt.cut(text, sheet.width - 3), "busy")
        else:
            x = sheet.put(x, y, settings_sentence(settings), "busy" if settings.words else "muted")
            x = sheet.ink(x + 2, y, [(key_for("node.settings", self.NAME), "accent b"), (" change", "muted")])
            sheet.hit(0, y, x, 1, "key", by_id("node.settings", self.NAME).keys[0])

    # ---- keys and mouse

    def action_down(self, lines: int) -> None:
        """Go to the next job."""
        jobs = self._jobs()
        if jobs:
            index = next((i for i, job in enumerate(jobs) if job.id == self.job), 0)
            self.job = jobs[max(0, min(len(jobs) - 1, index + lines))].id
            self.redraw()

    def action_right(self, cells: int) -> None:
        """Go to the next node."""
        if self.om.view is None or not self.om.view.nodes:
            return
        numbers = [node.number for node in self.om.view.nodes]
        index = numbers.index(self.om.node) if self.om.node in numbers else 0
        self.om.node, self.job = numbers[(index + cells) % len(numbers)], ""
        self.redraw()

    def action_node_before(self) -> None:
        """Go to the previous node."""
        self.action_right(-1)

    def action_node_after(self) -> None:
        """Go to the next node."""
        self.action_right(1)

    def clicked(self, hit: Hit, count: int) -> None:
        kind, value = hit
        if kind == "node" and isinstance(value, int):
            self.om.node = value
        elif kind == "chart":
            self.pane = next(metric for metric in self._panes if metric == value)
            if count > 1:
                self.action_open()
        elif kind == "job":
            self.job = str(value)
        self.redraw()

    def action_open(self) -> None:
        """Enlarge the chosen chart."""
        self.app.push_screen(ZoomDialog(self.pane, self.window_s, self._look))

    def action_pane(self, step: int) -> None:
        """Choose the next chart."""
        if self._panes:
            self.pane = self._panes[(self._panes.index(self.pane) + step) % len(self._panes)]
            self.redraw()

    def action_span(self, step: int) -> None:
        """Lengthen or shorten the time span of the charts."""
        self.window_s = SPANS_S[max(0, min(len(SPANS_S) - 1, SPANS_S.index(self.window_s) + step))]
        self.redraw()
