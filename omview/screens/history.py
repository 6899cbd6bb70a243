"""Screen 7: load, jobs and moves of hours and days, with a cursor through the time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from textual import on
from textual.screen import ModalScreen
from textual.timer import Timer
from textual.worker import Worker

from omcore.errors import OmError
from omcore.language.fields import NODES
from omcore.protocol.requests import ThenSeen
from omcore.types import NodeState, NodeView, PastEvent, PastSeries, PastView
from omview import format as fmt
from omview.model import history as logic
from omview.model.cluster import live_jobs, node_name, sums
from omview.model.decisions import event_text
from omview.model.history import SPANS
from omview.model.process_rows import Filter
from omview.model.workflows import shown_as
from omview.screens.base import bindings
from omview.screens.filtered import FilteredScreen
from omview.widgets.bars import area, fit_top, level, nice_top
from omview.widgets.busiest import draw_busiest
from omview.widgets.canvas import TIME, Canvas
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Hit, Ink, Sheet

EXAMPLES = ("gpu", "name=atlas[1-4]", "load>1", "!lost")
ASK_S = 20.0
PLAY_S = 0.5
REST_S = 0.1  # how long the cursor must rest before nodes are queried
MOST_ASKED = 16
MANY_EVENTS = 100  # with more in a span the engine may have left older ones out
BESIDE = 120  # minimum width for showing programs and events side by side
Form = Callable[[float | None], str]
LEFT = 15
RIGHT = 20


def _hottest(known: list[PastSeries], room: int) -> list[PastSeries]:
    """Return as many nodes as fit, the busiest ones, in the order of their numbers."""
    if len(known) <= room:
        return known
    hottest = sorted(known, key=lambda one: -max((load for load in one.loads if load is not None), default=0.0))
    return sorted(hottest[: max(1, room - 1)], key=lambda one: one.node)


def _share(value: float | None) -> str:
    return fmt.percent(value) + "%"


class HistoryScreen(FilteredScreen):
    """A strip of load for each node, then memory, jobs, guests and moves.

    The filter chooses nodes by their present state.
    """

    NAME = "history"
    TRAVELS = False
    FINDS = False
    BINDINGS = bindings("history")

    def __init__(self) -> None:
        super().__init__()
        self.past: PastView | None = None
        self.error = ""
        self.span = 2
        self._fitted = False  # whether the initial span was fitted to the available history
        self.marker: float | None = None  # the moment that the cursor is compared with; None: now
        self.changes = False  # show what changed instead of the values there
        self._playing: Timer | None = None
        self._asked: tuple[int, int] = (0, 0)
        self._asked_at = 0.0
        self._work: Worker[None] | None = None
        self.then: ThenSeen | None = None  # the nodes' own records for the time at the cursor
        self._then_of: tuple[float, tuple[int, ...]] | None = None
        self._near: tuple[PastEvent, ...] = ()  # the events at the cursor
        self.filter: Filter[NodeView] = Filter(NODES, EXAMPLES)

    def listed(self) -> list[NodeView]:
        nodes = self.om.view.nodes if self.om.view else ()
        return [node for node in nodes if self.filter.hides is None or self.filter.hides(node)]

    # ---- data

    def _cells(self) -> int:
        return max(20, self.size.width - LEFT - RIGHT)

    def _columns(self) -> int:
        """Return the number of chart columns. Each covers at least a minute, so it may be several cells wide."""
        return min(self._cells(), int(SPANS[self.span][1]) // 60)

    def _pending(self) -> int:
        """Return the cells of the last column, which the engine records only when its minute is over."""
        return -(-self._cells() // self._columns())

    def _x(self, column: int, columns: int) -> int:
        """Return the screen x coordinate of the middle of a chart column."""
        return LEFT + (2 * column + 1) * self._cells() // (2 * columns)

    def _shown(self, past: PastView) -> int:
        """Return the number of chart columns to draw: as many as fit, but no more than `past` has."""
        return min(self._columns(), len(past.mem_percent) or self._columns())

    def _ask(self) -> None:
        """Ask the engine for the visible span, unless it was just asked."""
        travel = self.om.travel
        if travel.jumped and travel.at is not None:
            self.span, travel.jumped = logic.span_for(self.om.clock() - travel.at), False
        wanted = (self.span, self._columns())
        if wanted == self._asked and self.om.clock() - self._asked_at < ASK_S:
            return
        if not self.om.live or self.size.width == 0:
            return
        self._asked, self._asked_at = wanted, self.om.clock()
        self._work = self.run_worker(self._fetch, group="past", exclusive=True)

    async def _fetch(self) -> None:
        try:
            self.past = await self.om.feed.client.past(SPANS[self.span][1], self._columns())
            self.error = ""
            if not self._fitted and self.past.oldest is not None and self.om.travel.at is None:
                self.span = min(self.span, logic.span_for(self.om.clock() - self.past.oldest))
            self._fitted = True
        except OmError as error:
            self.error = error.text
        self.redraw()

    def _ask_then(self, past: PastView, cursor: int) -> None:
        """Ask the nodes that were busiest at the cursor's time what they ran then, unless that was just requested."""
        alive = {node.number for node in self.om.view.nodes} if self.om.view else set()
        loads = {one.node: logic.at(one.loads, cursor) for one in past.nodes if one.node in alive}
        known = sorted((load, node) for node, load in loads.items() if load is not None)
        wanted = (past.start + cursor * past.step_s) // 60, tuple(node for _, node in known[-MOST_ASKED:])
        if wanted != self._then_of and self.om.live:
            self._then_of, self.then = wanted, None
            end = past.start + (cursor + 1) * past.step_s
            fetch: Callable[[], Awaitable[None]] = partial(self._fetch_then, wanted[1], end, past.step_s)
            self.run_worker(fetch, group="then", exclusive=True)

    async def _fetch_then(self, nodes: tuple[int, ...], end: float, span_s: float) -> None:
        await asyncio.sleep(REST_S)
        try:
            self.then = await self.om.feed.client.then(nodes, self.om.clock() - end, span_s)
        except OmError:
            self.then = ThenSeen((), nodes)
        if self.past is not None and len(self.past.events) > MANY_EVENTS:
            with suppress(OmError):  # fall back to the events of the whole span
                self._near = (await self.om.feed.client.past(3 * span_s, 1, self.om.clock() - end - span_s)).events
        self.redraw()

    def engine_back(self) -> None:
        self._asked, self._then_of = (0, 0), None

    def on_screen_suspend(self) -> None:
        """Stop playback when the screen is hidden."""
        self._stop()
        if not isinstance(self.app.screen, ModalScreen) and self._work is not None:
            self._work.cancel()
            self._asked = (0, 0)

    def rows_count(self) -> int:
        return self._columns()

    # ---- drawing

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        self._ask()
        y = 2 if sheet.height >= 30 else 1
        past = self.past
        if past is None or self.error:
            sheet.put(2, y, self.error or "Asking the engine for the past …", "muted")
            return
        columns = self._shown(past)
        self._head(sheet, y, past, columns)
        y += 2 if sheet.height >= 30 else 1
        if past.oldest is None:
            sheet.put(2, y, "Nothing recorded yet. History begins with the engine's first whole minute.", "muted")
            return
        y = self.draw_filter(sheet, y, len(look.view.nodes))
        cursor = self._cursor(past, columns)
        bottom = sheet.height - 1
        beside = sheet.width >= BESIDE
        low = 4 if sheet.height < 30 else 5 if sheet.height < 48 and beside else 8  # what ran, and what happened
        cluster = 10 if sheet.height >= 40 else 6 if sheet.height >= 30 else 3
        if cluster >= 6 and any(one.gpu_percent for one in past.nodes):
            cluster += cluster // 5
        end = bottom - low - cluster - 2
        sheet.title(2, y, sheet.width - 4, "Load per core", self._times(past, cursor))
        top = y + 1
        y = self._strips(sheet, y=top, end=end, past=past, columns=columns, cursor=cursor, look=look)
        y = self._cluster(sheet, y, height=cluster, past=past, columns=columns, cursor=cursor, look=look)
        self._axis(sheet, y, past, columns, cursor)
        sheet.hit(LEFT, top, self._cells(), y + 1 - top, TIME, LEFT)
        if self.marker is not None and 0 <= (marked := logic.column_of(past, self.marker)) < columns:
            self._line(sheet, top, y, self._x(marked, columns), "┊")
        self._line(sheet, top, y, self._x(cursor, columns), "│")
        if bottom - y >= 4:
            self._ask_then(past, cursor)
            y, half = y + 2, (sheet.width - 4) // 2 if beside else sheet.width - 4
            middle = bottom if beside else y + (bottom - y) // 2
            draw_busiest(sheet, x=2, y=y, width=half - 2 * beside, bottom=middle, then=self.then, look=look)
            x, y = (2 + half, y) if beside else (2, middle)
            self._around(sheet, x, y, bottom, past, self.om.travel.at or look.now)

    def _head(self, sheet: Sheet, y: int, past: PastView, columns: int) -> None:
        x = sheet.put(2, y, logic.span_words(past, columns), "text")
        if sheet.width >= 100:
            sheet.put(x + 3, y, logic.step_words(past), "muted")
        end = sheet.width - 2
        for index, (name, _) in reversed(list(enumerate(SPANS))):
            block = f" {name} "
            end -= len(block)
            if index == self.span:
                sheet.fill(end, y, len(block), 1, "accent")
            sheet.put(end, y, block, "bg b" if index == self.span else "muted")
            sheet.hit(end, y, len(block), 1, "span", index)

    def _cursor(self, past: PastView, columns: int) -> int:
        """Return the column of the chosen moment."""
        at = self.om.travel.at
        return logic.newest(past, columns) if at is None else max(0, min(columns - 1, logic.column_of(past, at)))

    def _times(self, past: PastView, cursor: int) -> Ink:
        other = "now" if self.marker is None else fmt.clock(self.marker, False)
        return [
            (f"{fmt.clock(logic.moment(past, cursor), False):>7}", "move b"),
            (f"{'change' if self.changes else other:>9}", "muted"),
        ]

    def _values(
        self, sheet: Sheet, y: int, values: Sequence[float | None], cursor: int, now: float | None, form: Form
    ) -> None:
        """Draw a metric's value at the cursor, then its value now or at the marker, or the difference of the two."""
        then, other = logic.at(values, cursor), now
        if self.marker is not None and self.past is not None:
            other = logic.at(values, logic.column_of(self.past, self.marker))
        spec = f"{level(then)} b" if form is fmt.load else "text b"
        sheet.right(sheet.width - 11, y, [(form(then), spec if then is not None else "muted")])
        sheet.right(sheet.width - 2, y, [(logic.change(then, other, form) if self.changes else form(other), "muted")])

    def _strips(
        self, sheet: Sheet, y: int, end: int, past: PastView, columns: int, cursor: int, look: DrawContext
    ) -> int:
        known = self._known(past, look)
        shown = _hottest(known, max(1, end - y))
        if not shown:
            return y
        top = max((load for one in shown for load in one.loads if load is not None), default=0.0)
        height = max(1, min(8, (end - y) // len(shown)))
        gap = 1 if height > 2 else 0
        for one in shown:
            line = y + height - 1
            node = look.node_view(one.node)
            at = sheet.put(2, line, f"{one.node} ", "muted")
            name = fmt.cut_middle(node_name(look.view, one.node), LEFT - at - 1)
            sheet.put(at, line, name, "text b" if node else "muted")
            loads = logic.stretched(one.loads[:columns], self._cells())
            area(
                sheet, LEFT, y + gap, height - gap, loads, fit_top(max(top, 1.5), height - gap), pending=self._pending()
            )
            heard = node is not None and node.age_s is not None and node.state is not NodeState.LOST
            now = node.sample.load if node is not None and heard else None
            self._values(sheet, line, one.loads, cursor, now, fmt.load)
            y += height
        if len(shown) < len(known):
            sheet.put(2, y, f"… and {len(known) - len(shown)} less busy nodes", "faint")
            y += 1
        return y

    def _known(self, past: PastView, look: DrawContext) -> list[PastSeries]:
        """Return the histories of the nodes that match the filter, including former members with recorded loads."""
        alive = {node.number for node in look.view.nodes}
        known = [one for one in past.nodes if one.node in alive or any(load is not None for load in one.loads)]
        if self.filter.hides is None:
            return known
        matching = {node.number for node in self.listed()}
        return [one for one in known if one.node in matching]

    def _cluster(
        self, sheet: Sheet, y: int, height: int, past: PastView, columns: int, cursor: int, look: DrawContext
    ) -> int:
        total, jobs = sums(look.view), live_jobs(look.view)
        memory = 100.0 * total.mem_used_bytes / total.mem_total_bytes if total.mem_total_bytes else None
        moves = logic.moves_per_column(past, columns)
        rows: list[tuple[str, Sequence[float | None], float, str, Form, float | None]] = [
            ("memory", past.mem_percent, 100.0, "mem", _share, memory),
            ("jobs", past.jobs, 4.0, "own", fmt.percent, len(jobs)),
            ("guests", past.guests, 4.0, "guest", fmt.percent, total.away),
            ("moves", moves, 3.0, "move", fmt.percent, total.moving),
        ]
        if gpus := [one.gpu_percent for one in self._known(past, look) if one.gpu_percent]:
            used = logic.mean(node.gpu.busy_percent for node in self.listed() if node.gpu)
            rows.insert(1, ("gpu", list(map(logic.mean, zip(*gpus, strict=True))), 100.0, "calm", _share, used))
        if height >= 6:
            y += 1
            sheet.title(2, y, sheet.width - 4, "Cluster")
            y += 1
        each = 2 if height >= 10 else 1
        for name, values, least, spec, form, now in rows[: height // each]:
            line = y + each - 1
            sheet.put(2, line, name, "muted")
            cells = logic.stretched(values[:columns], self._cells())
            area(
                sheet,
                x=LEFT,
                y=y,
                height=each,
                values=cells,
                top=nice_top(values, least),
                colour=spec,
                pending=self._pending(),
            )
            self._values(sheet, line, values, cursor, now, form)
            y += each
        return y

    def _axis(self, sheet: Sheet, y: int, past: PastView, columns: int, cursor: int) -> None:
        block = f" {fmt.clock(logic.moment(past, cursor), False)} "
        x = max(LEFT, min(self._x(cursor, columns) - len(block) // 2, sheet.width - RIGHT - len(block) + 6))
        for mark in logic.marks(past, columns):
            start = self._x(mark.column, columns)
            if start + len(mark.text) < x or start > x + len(block):
                sheet.put(start, y, mark.text, "faint")
        marked = logic.column_of(past, self.marker) if self.marker is not None else -1
        if 0 <= marked < columns:
            sheet.ink(
                self._x(marked, columns), y, [("▴", "move b"), (f" {fmt.clock(self.marker or 0.0, False)}", "move")]
            )
        sheet.fill(x, y, len(block), 1, "sel")
        sheet.put(x, y, block, "move b")

    @staticmethod
    def _line(sheet: Sheet, top: int, end: int, x: int, sign: str) -> None:
        for y in range(top, end):
            if 0 <= x < sheet.width and sheet.chars[y][x] in " ┈─":
                sheet.put(x, y, sign, "move")

    def _around(self, sheet: Sheet, left: int, y: int, bottom: int, past: PastView, at: float) -> None:
        events = logic.around((*past.events, *self._near), at, bottom - y - 1)
        far = bool(events) and all(abs(event.at - at) > past.step_s for event in events)
        note = "none then; showing the nearest" if far else "around this time"
        sheet.title(left, y, sheet.width - left - 2, "Events", [(note, "muted")])
        if not events:
            sheet.put(left, y + 1, "Nothing happened in this time.", "faint")
        name = 24 if sheet.width - left >= 100 else 14
        for row, event in enumerate(events, y + 1):
            x = sheet.put(left, row, f"{fmt.day(event.at)} {fmt.clock(event.at)}", "faint") + 2
            sheet.put(x, row, fmt.cut(event.kind, 10), {"moved": "move", "failed": "bad b"}.get(event.kind, "muted"))
            text = event_text(event, self.om.view)
            subject = shown_as(event.subject, self.om.view.jobs if self.om.view else ())
            sheet.put(x + 12, row, fmt.cut_middle(subject, name), "text")
            sheet.put(x + name + 14, row, fmt.cut(text, sheet.width - x - name - 16), "muted")
            sheet.hit(left, row, sheet.width - left - 2, 1, "moment", event.at)

    # ---- keys and mouse

    def clicked(self, hit: Hit, count: int) -> None:
        if hit[0] == "span" and isinstance(hit[1], int):
            self._set_span(hit[1])
        elif hit[0] == "moment" and isinstance(hit[1], float):
            self.om.travel.set(hit[1])

    @on(Canvas.Slid)
    def slid(self, event: Canvas.Slid) -> None:
        """Move the cursor with the mouse."""
        self._stop()
        self._visit(event.cell * self._columns() // self._cells())

    @on(Canvas.Wheeled)
    def wheeled(self, event: Canvas.Wheeled) -> None:
        self.action_right(1 if event.lines > 0 else -1)

    def action_down(self, lines: int) -> None:
        """Do nothing; the cursor moves sideways only."""

    def action_right(self, cells: int) -> None:
        """Move the cursor, and with it the moment that all screens show."""
        if self.past is not None:
            self._visit(self._cursor(self.past, self._shown(self.past)) + cells)

    def _visit(self, column: int) -> None:
        if self.past is not None and self.past.mem_percent:
            now = column >= self._shown(self.past) - 1
            self.om.travel.set(None if now else logic.moment(self.past, max(0, column)))

    def action_time(self, steps: int) -> None:
        """Move the cursor by columns."""
        self.action_right(steps)

    def copied(self) -> tuple[str, str]:
        look, past = self.om.look(), self.past
        if look is None or past is None or past.oldest is None:
            return "", ""
        cursor = self._cursor(past, self._shown(past))
        at = logic.moment(past, cursor)
        lines = [
            f"{node_name(look.view, one.node)}  {fmt.load(logic.at(one.loads, cursor))}"
            for one in self._known(past, look)
        ]
        return f"the loads of {fmt.clock(at, False)}", "\n".join((f"{fmt.day(at)} {fmt.clock(at, False)}", *lines))

    def action_marker(self) -> None:
        """Set the comparison marker at the cursor. If it is already there, compare with the present again."""
        at = self.om.travel.at
        self.marker = None if at == self.marker else at
        self.redraw()

    def action_compare(self) -> None:
        """Toggle the last column between the values now (or at the marker) and their change since the cursor."""
        self.changes = not self.changes
        self.redraw()

    def action_play(self) -> None:
        """Start or stop playback, which advances one column every half second up to the present."""
        if self._playing is None:
            self._playing = self.set_interval(PLAY_S, self._play)
        else:
            self._stop()

    def _play(self) -> None:
        self.action_right(1)
        if self.om.travel.at is None:
            self._stop()

    def _stop(self) -> None:
        if self._playing is not None:
            self._playing.stop()
            self._playing = None

    def action_page(self, pages: int) -> None:
        """Move the cursor by ten columns."""
        self.action_right(10 * pages)

    def action_half_page(self, halves: int) -> None:
        """Move the cursor by five columns."""
        self.action_right(5 * halves)

    def action_ends(self, last: int) -> None:
        """Go to the beginning, or to now."""
        self.action_right(self._columns() if last else -self._columns())

    def action_longer(self) -> None:
        """Show a longer span."""
        self._set_span(self.span + 1)

    def action_shorter(self) -> None:
        """Show a shorter span."""
        self._set_span(self.span - 1)

    def _set_span(self, span: int) -> None:
        self.span, self._fitted = max(0, min(len(SPANS) - 1, span)), True
        self.redraw()
