"""The output of a job on the whole screen: live, with the keys of less."""

from __future__ import annotations

import asyncio
import re
from typing import ClassVar

from rich.cells import chop_cells
from textual import events, on
from textual.binding import Binding, BindingType
from textual.worker import Worker

from omcore.errors import EngineUnreachable, OmError, PeerUnreachable
from omcore.types import JobId, JobView
from omview import format as fmt
from omview.dialogs.base import Dialog
from omview.dialogs.text_input import END, draw_keys
from omview.model.cluster import live_job, node_name
from omview.model.output_lines import Printed
from omview.model.process_rows import next_hit
from omview.widgets.canvas import Canvas
from omview.widgets.sheet import Sheet

LAST_BYTES = 1 << 20
ASK_S, RETRY_S = 0.3, 2.0


class OutputDialog(Dialog[JobView | None]):
    """A pager for a job's output. The result is the job if the user wants to attach to it, otherwise None."""

    WIDTH = HEIGHT = END
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape,q,L", "close", show=False),
        Binding("down,j", "scroll(1)", show=False),
        Binding("up,k", "scroll(-1)", show=False),
        Binding("pagedown,space", "page(1)", show=False),
        Binding("pageup,b", "page(-1)", show=False),
        Binding("ctrl+d", "page(0.5)", show=False),
        Binding("ctrl+u", "page(-0.5)", show=False),
        Binding("home,g", f"scroll({-END})", show=False),
        Binding("end,G", f"scroll({END})", show=False),
        Binding("f", "follow", show=False),
        Binding("w", "wrap", show=False),
        Binding("A", "attach", show=False),
    ]

    def __init__(self, job: JobId, name: str, task: int = 0) -> None:
        super().__init__()
        self._job, self._label, self._number = job, name, task
        self._printed = Printed()
        self._top: int | None = None  # first visible line, counting dropped ones; None: follow the output
        self._last_top = 0  # the value of `_top` that shows the last line
        self._seen = 1  # number of visible lines
        self._hit: int | None = None
        self._wraps, self._typing = True, False
        self._sought = self._error = ""

    def on_mount(self) -> None:
        self._following: Worker[None] = self.run_worker(self._follow)

    async def _follow(self) -> None:
        while not self._printed.ended:
            try:
                await self.om.feed.output(self._job, self._printed, LAST_BYTES, ASK_S, self._changed, self._number)
            except OmError as error:
                self._error, self._printed.heard = fmt.with_hint(error.text, error.hint), False
                self.redraw()
                if not isinstance(error, EngineUnreachable | PeerUnreachable):
                    return
                await asyncio.sleep(RETRY_S)

    def _changed(self) -> None:
        self._error = ""
        self.redraw()

    # ---- keys

    def on_key(self, event: events.Key) -> None:
        """Handle the search keys directly. A binding would run too late to catch the letters typed right after it."""
        if self._typing and event.key in ("enter", "escape"):
            self._typing, self._sought = False, self._sought if event.key == "enter" else ""
        elif self._typing and (event.is_printable or event.key == "backspace"):
            self._sought = self._sought[:-1] if event.key == "backspace" else self._sought + (event.character or "")
            self._hit = None
            self._find(-1)
        elif event.key == "slash":
            self._typing, self._sought = True, ""
        elif event.key in ("n", "N", "f3"):
            self._find(1 if event.key == "N" else -1)
        else:
            return
        event.stop()
        self.redraw()

    def _find(self, step: int) -> None:
        """Go to the next line with the sought text; the search begins at the newest."""
        dropped, needle = self._printed.dropped, self._sought.lower()
        start = -1 if self._hit is None else self._hit - dropped + step
        found = next_hit(self._printed.lines(), lambda line: needle in line.lower(), start, step) if needle else None
        self._hit = None if found is None else found + dropped
        if self._hit is not None:
            self._top = self._hit - 2

    def action_attach(self) -> None:
        """Close the pager and attach to the job's terminal."""
        if (job := live_job(self.om.view, self._job)) is not None:
            self.dismiss(job)

    def action_scroll(self, lines: int) -> None:
        """Scroll; at the end new lines are followed again."""
        top = (self._last_top if self._top is None else self._top) + lines
        self._top = None if top >= self._last_top else top
        self.redraw()

    def action_page(self, pages: float) -> None:
        """Scroll by pages."""
        self.action_scroll(round(pages * max(2, self._seen - 1)))

    @on(Canvas.Wheeled)
    def wheeled(self, event: Canvas.Wheeled) -> None:
        """Scroll with the wheel."""
        self.action_scroll(event.lines)

    def action_follow(self) -> None:
        """Toggle whether the pager follows new output."""
        self._top = self._last_top if self._top is None else None
        self.redraw()

    def action_wrap(self) -> None:
        """Cut long lines, or wrap them."""
        self._wraps = not self._wraps
        self.redraw()

    # ---- drawing

    def draw(self, sheet: Sheet) -> None:
        width, room, lines = max(2, sheet.width - 5), max(1, sheet.height - 4), self._printed.lines()
        sheet.fill(1, 1, sheet.width, room + 1, "bg")
        first = self._first(lines, width, room)
        rows = [
            (at, row) for at, line in enumerate(lines[first : first + room], first) for row in self._rows(line, width)
        ]
        rows = rows[-room:] if self._top is None else rows[:room]
        for y, (at, row) in enumerate(rows, 1):
            self._draw_row(sheet, y, row, at + self._printed.dropped == self._hit)
        self._seen = rows[-1][0] - first + 1 if rows else 0
        if not lines and not self._error:
            sheet.put(3, 2, "It has printed nothing." if self._printed.heard else "Asking its home …", "muted")
        for y, line in enumerate(fmt.wrap(self._error, width, 3), 1):
            sheet.put(3, y, fmt.pad(line, width), "busy")
        self._draw_frame(sheet, f"{first + 1} to {first + self._seen} of {len(lines)}" if lines else "")

    def _rows(self, line: str, width: int) -> list[str]:
        return (chop_cells(line, width) or [""]) if self._wraps else [fmt.cut(line, width)]

    def _first(self, lines: list[str], width: int, room: int) -> int:
        """Return the index of the first visible line."""
        last, dropped = len(lines), self._printed.dropped
        while last > 0 and (room := room - len(self._rows(lines[last - 1], width))) >= 0:
            last -= 1
        self._last_top = max(0, min(last, len(lines) - 1)) + dropped
        if self._top is None:
            return self._last_top - dropped
        self._top = max(dropped, min(self._top, self._last_top))
        return self._top - dropped

    def _draw_row(self, sheet: Sheet, y: int, row: str, chosen: bool) -> None:
        sheet.put(3, y, row, "text")
        if chosen and self._sought:
            sheet.fill(1, y, sheet.width, 1, "selrow")
        for found in re.finditer(re.escape(self._sought), row, re.IGNORECASE) if self._sought else ():
            sheet.put(3 + fmt.cells(row[: found.start()]), y, found[0], "move b")

    def _draw_frame(self, sheet: Sheet, place: str) -> None:
        job, state = live_job(self.om.view, self._job), ""
        if self._printed.ended:
            state = "ended" + self._printed.how_ended()
        elif job is not None and self.om.view is not None:
            state = f"{job.state_word} on {node_name(self.om.view, job.node)}"
        spec = "bad" if self._printed.status else "muted"
        sheet.ink(3, 0, [("Output of ", "muted"), (fmt.cut_middle(self._label, 20), "text b"), (f"  {state}", spec)])
        sheet.right(sheet.width - 2, 0, [(place, "faint")])
        keys = [("f", "follow on" if self._top is None else "follow off"), ("/", "find"), ("w", "wrap")]
        keys += [("A", "attach")] if job is not None and not self._printed.ended else []
        if self._typing or self._sought:
            x = sheet.ink(3, sheet.height - 1, [("/ ", "accent b"), (self._sought, "text b")])
            sheet.fill(x, sheet.height - 1, int(self._typing), 1, "accent")
            sheet.put(x + 2, sheet.height - 1, "not found" if self._sought and self._hit is None else "", "busy")
            keys = [("enter", "done")] if self._typing else [("n N", "older, newer"), *keys]
        draw_keys(sheet, (*keys, ("esc", "back")))
