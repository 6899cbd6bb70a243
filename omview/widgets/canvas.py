"""The widget that shows a `Sheet`.  Only changed cells are sent to the terminal.

Textual 8.2 sends a changed span from the left edge of its widget, and each run of cells with its whole style and a
reset.  `TightUpdate` cuts the span on the left as well, and sends only the differences between styles.  So one canvas
can hold a whole screen and costs no more bytes than many small widgets.  While nothing lies over it, its changes go
past Textual's compositor, which would render whole rows and wait for its next frame.

Textual has no public way to do either, so this file uses four of its private parts, and `pyproject.toml` allows only
one minor version:

    textual._compositor     the classes of screen updates, which are replaced by tighter ones
    App._display            where an update is written; `omview/app.py` overrides it
    App._batch_count        says that Textual would drop an update now
    Widget._styles_cache    would otherwise repaint rows as they were before a direct update
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from itertools import compress, count
from operator import ne, or_

from rich.console import Console, RenderableType
from rich.segment import Segment
from rich.style import Style
from textual import events
from textual._compositor import ChopsUpdate, CompositorUpdate, LayoutUpdate
from textual.app import RenderResult
from textual.geometry import Region
from textual.message import Message
from textual.strip import Strip
from textual.widget import Widget

from omview.format import cells
from omview.paint import Paint
from omview.widgets.pen import Pen, Span, runs, written
from omview.widgets.sheet import Hit, Sheet

RIGHT = 3  # the number of the right button of a mouse
TIME = "time"  # hit kind of a draggable timeline; its value is the left edge
_FRAME_S = 1 / 60  # changes that follow each other faster are left to Textual, which joins them
_GAP = 10  # unchanged cells that are cheaper to write again than to jump over


def _write(pen: Pen, strip: Strip, start: int, stop: int) -> None:
    for text, style, control in _cropped(strip, start, stop):
        if control:
            pen.out.append(text)
        else:
            pen.write(text, style or Style.null())


def _cropped(strip: Strip, start: int, stop: int) -> Iterable[Segment]:
    """Cut a strip like `Strip.crop`, which would create eight caches each time: too slow for a hundred spans."""
    if start <= 0 and stop >= strip.cell_length:
        return strip
    if any(control or not text.isascii() and cells(text) != len(text) for text, _, control in strip):
        return strip.crop(start, stop)
    found, x = [], 0
    for text, style, _ in strip:
        end = x + len(text)
        if end > start and x < stop:
            found.append(Segment(text[max(0, start - x) : stop - x], style))
        x = end
    return found


class TightUpdate(ChopsUpdate):
    """Textual's partial update, cut on both sides to the changed cells."""

    def render_segments(self, console: Console) -> str:
        """Return the bytes for the terminal: a jump and the changed cells of each span."""
        pen = Pen(console.color_system)
        for y, x1, x2 in self.spans:
            at = -1
            for end, (x, strip) in zip(self.chop_ends[y], self.chops[y].items(), strict=False):
                if strip is None or x >= x2 or end <= x1:
                    continue
                start, stop = max(x, x1), min(end, x2)
                if start != at:
                    pen.jump(start, y)
                _write(pen, strip, start - x, stop - x)
                at = stop
        return pen.end()


class TightFrame(LayoutUpdate):
    """Textual's full update in about a third of its bytes."""

    def render_segments(self, console: Console) -> str:
        """Return the bytes for the terminal, for every row."""
        pen = Pen(console.color_system)
        for y, line in enumerate(self.strips, self.region.y):
            pen.jump(self.region.x, y)
            for strip in line:
                _write(pen, strip, 0, strip.cell_length)
        return pen.end()


class CellsUpdate(CompositorUpdate):
    """A terminal update with the changed cells of a full-screen sheet."""

    def __init__(self, sheet: Sheet, paint: Paint, changed: list[Span]) -> None:
        self._cells = sheet, paint, changed

    def render_segments(self, console: Console) -> str:
        return written(*self._cells, console.color_system)

    def __rich_console__(self, console: Console, options: object) -> Iterable[Segment]:
        return [Segment(self.render_segments(console))]


def tightened(update: RenderableType | None) -> RenderableType | None:
    """Return an equivalent of Textual's screen update that writes fewer bytes; unknown kinds pass unchanged."""
    if type(update) is ChopsUpdate:
        return TightUpdate(update.chops, update.spans, update.chop_ends)
    if type(update) is LayoutUpdate:
        return TightFrame(update.strips, update.region)
    return update


def spans(old: Sheet, new: Sheet, y: int) -> list[tuple[int, int]]:
    """Return the column ranges in which row `y` of two equally wide sheets differs; near ones are joined."""
    chars, specs = map(ne, old.chars[y], new.chars[y]), map(ne, old.specs[y], new.specs[y])
    changed = map(or_, map(or_, chars, specs), map(ne, old.grounds[y], new.grounds[y]))
    found: list[tuple[int, int]] = []
    start = end = -_GAP
    for x in compress(count(), changed):
        if x - end >= _GAP:
            if end > 0:
                found.append((start, end))
            start = x
        end = x + 1
    if end > 0:
        found.append((start, end))
    if found and "" in (*old.chars[y], *new.chars[y]):  # a wide character must not be torn
        return [(0, new.width)]
    return found


class Canvas(Widget):
    """Shows a sheet.  Reports clicks as `Pressed`, the wheel as `Wheeled`, a dragged job as `Carried`.

    `Hovered` reports the mouse without a button, `Slid` the mouse on a time line with the button down.
    """

    DEFAULT_CSS = "Canvas { width: 1fr; height: 1fr; }"
    ALLOW_SELECT = False

    class Pressed(Message):
        """An area was clicked. `menu` is True for the right button."""

        def __init__(self, hit: Hit, count: int, menu: bool = False) -> None:
            super().__init__()
            self.hit, self.count, self.menu = hit, count, menu

    class Hovered(Message):
        """The mouse moved to another area with no button pressed. `hit` is None outside all areas."""

        def __init__(self, hit: Hit | None, x: int, y: int) -> None:
            super().__init__()
            self.hit, self.x, self.y = hit, x, y

    class Wheeled(Message):
        """The wheel was turned: `lines` down (positive) or up."""

        def __init__(self, lines: int) -> None:
            super().__init__()
            self.lines = lines

    class Carried(Message):
        """A job is dragged over `node` (its number, or None), or dropped there."""

        def __init__(self, job: object, node: object | None, *, dropped: bool) -> None:
            super().__init__()
            self.job, self.node, self.dropped = job, node, dropped

    class Slid(Message):
        """The mouse was pressed on a timeline, or dragged along it, to column `cell`."""

        def __init__(self, cell: int) -> None:
            super().__init__()
            self.cell = cell

    def __init__(self, paint: Paint, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._held: object | None = None  # the job on which the button was pressed
        self._slides: int | None = None  # left edge of the timeline being dragged
        self._over: tuple[object | None] | None = None  # the node last dragged over; None if there was no drag
        self._spot: tuple[Hit | None, int] = (None, 0)  # the area and the row under the mouse
        self._paint = paint
        self._sheet = Sheet(0, 0)
        self._shown_at = 0.0

    @property
    def sheet(self) -> Sheet:
        """The sheet that is shown."""
        return self._sheet

    def show(self, sheet: Sheet, paint: Paint, *, alone: bool = False) -> None:
        """Display a sheet, updating only changed cells. `alone` means that it fills the terminal, uncovered."""
        old, self._sheet = self._sheet, sheet
        if paint is not self._paint or (old.width, old.height) != (sheet.width, sheet.height):
            self._paint = paint
            self.refresh()
            return
        changed: list[Span] = []
        for y in range(sheet.height):
            same = old.chars[y] == sheet.chars[y] and old.specs[y] == sheet.specs[y]
            if not same or old.grounds[y] != sheet.grounds[y]:
                changed += ((y, *span) for span in spans(old, sheet, y))
        if not changed:
            return
        last, self._shown_at = self._shown_at, time.monotonic()
        if alone and not self.app._batch_count and self._shown_at - last > _FRAME_S:
            self._styles_cache.clear()
            self.app._display(self.screen, CellsUpdate(sheet, paint, changed))
        else:
            self.refresh(*(Region(start, y, stop - start, 1) for y, start, stop in changed))

    def render(self) -> RenderResult:
        """Unused, because `render_line` draws."""
        return ""

    def render_line(self, y: int) -> Strip:
        """Return one row as runs of equal style."""
        sheet, paint = self._sheet, self._paint
        if y >= sheet.height:
            return Strip.blank(self.size.width, paint("text", "bg"))
        segments = [Segment(*run) for run in runs(sheet, paint, (y, 0, sheet.width))]
        return Strip(segments, sheet.width).adjust_cell_length(self.size.width, paint("text", "bg"))

    def on_mouse_down(self, event: events.MouseDown) -> None:
        """Start a possible drag of a job or along a timeline."""
        hit = self._sheet.at(event.x, event.y)
        self._held = hit[1] if hit is not None and hit[0] == "job" and event.button == 1 else None
        self._over = self._slides = None
        if hit is not None and hit[0] == TIME and isinstance(hit[1], int) and event.button == 1:
            self._slides = hit[1]
            self.post_message(self.Slid(event.x - self._slides))

    def on_mouse_move(self, event: events.MouseMove) -> None:
        """Report a dragged job, a slide on a time line, or the area below the mouse."""
        if self._slides is not None and event.button:
            self.post_message(self.Slid(event.x - self._slides))
            return
        if self._held is None:
            spot = self._sheet.at(event.x, event.y), event.y
            if spot != self._spot:
                self._spot = spot
                self.post_message(self.Hovered(spot[0], event.x, event.y))
            return
        if not event.button:  # let go outside of the terminal
            self.on_mouse_up()
            return
        hit = self._sheet.at(event.x, event.y, "node")
        over = (hit[1] if hit is not None else None,)
        if over != self._over:
            self._over = over
            self.post_message(self.Carried(self._held, over[0], dropped=False))

    def on_mouse_up(self) -> None:
        """Drop a dragged job."""
        if self._held is not None and self._over is not None:
            self.post_message(self.Carried(self._held, self._over[0], dropped=True))
        self._held = self._slides = None

    def on_click(self, event: events.Click) -> None:
        """Report the clicked area, unless the click ended a drag."""
        if self._over is not None:
            self._over = None
            return
        hit = self._sheet.at(event.x, event.y)
        if hit is not None:
            self.post_message(self.Pressed(hit, event.chain, event.button == RIGHT))

    def on_mouse_scroll_down(self, event: events.MouseScrollDown) -> None:
        """Scroll down by three rows."""
        event.stop()
        self.post_message(self.Wheeled(3))

    def on_mouse_scroll_up(self, event: events.MouseScrollUp) -> None:
        """Scroll up by three rows."""
        event.stop()
        self.post_message(self.Wheeled(-3))
