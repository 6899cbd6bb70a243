"""Screen 6: what the balancers decided, and what else happened, with the reasons."""

from __future__ import annotations

import os
import time

from omcore.types import JobView
from omview import format as fmt
from omview.commands import key_for
from omview.context import Undo
from omview.json_text import json_text
from omview.model import decisions as logic
from omview.model.cluster import job_label, live_jobs
from omview.model.decisions import VIEWS, LogEntry, Views
from omview.model.filters import ENTRIES
from omview.model.process_rows import Filter
from omview.screens.base import bindings
from omview.screens.filtered import FilteredScreen
from omview.screens.polling import LogScreen
from omview.widgets import decisions as drawing
from omview.widgets.draw_context import DrawContext
from omview.widgets.explanation import draw_answer
from omview.widgets.node_charts import spare_loads
from omview.widgets.process_table import scroll_bar
from omview.widgets.sheet import Hit, Sheet

LIST_WIDTH, ANSWER_WIDTH = 70, 96  # the list has at least this much, and all that the explanation leaves
EXAMPLES = ("ffmpeg", "kind=refused", "node=atlas", "to=gpu[1-4]", "user=ana", "!decided")


class DecisionScreen(FilteredScreen, LogScreen):
    """Lists decisions and events, newest first, and explains the selected entry."""

    NAME = "decisions"
    BINDINGS = bindings("decisions")

    def __init__(self) -> None:
        super().__init__()
        self.shown: Views = "all"
        self.key = ""
        self.top = 0
        self._at = 0
        self._entries: tuple[LogEntry, ...] = ()
        self._unfolded: tuple[LogEntry, ...] = ()
        self._total = 0  # of this view, before the filter
        self.filter: Filter[LogEntry] = Filter(ENTRIES, EXAMPLES)

    # ---- data

    def first_told(self) -> None:
        self.key, self._at = "", 0
        self.redraw()

    def _collect(self, look: DrawContext) -> None:
        if self.om.asked_why is not None:
            self.shown = "all"
            self.filter.type("")
        self._entries = logic.chosen(self.entries(look), self.shown)
        self._total = len(self._entries)
        if (hides := self.filter.hides) is not None:
            self._entries = tuple(filter(hides, self._entries))
        if self.om.asked_why is not None and self.told is not None:
            self._show_why(self.om.asked_why)
            self.om.asked_why = None
        self._unfolded = self._entries
        if self.shown == "all" and not self.text:
            self._entries = logic.folded(self._entries, self.key)
        self._at = self.row()
        self.key = self._entries[self._at].key if self._entries else ""

    def _show_why(self, job: JobView) -> None:
        """Go to the last decision about a job."""
        entry = logic.last_about(job, self._entries)
        if entry is not None:
            self.key = entry.key
        else:
            self.call_next(self.om.sentence, "why", f"Nothing was decided about {job_label(job)} yet.")

    def listed(self) -> tuple[LogEntry, ...]:
        return self._entries

    def row(self) -> int:
        found = (number for number, entry in enumerate(self._entries) if entry.key == self.key)
        return next(found, max(0, min(self._at, len(self._entries) - 1)))

    def rows_count(self) -> int:
        return len(self._entries)

    def job_at_cursor(self) -> JobView | None:
        if not self._entries or self.om.view is None:
            return None
        one = self._entries[self.row()].decision
        return next((job for job in live_jobs(self.om.view) if one is not None and job.id == one.job), None)

    def undoable(self) -> Undo | None:
        """Return the move that reverses the selected decision; on other entries, the user's last move."""
        one = self._entries[self.row()].decision if self._entries else None
        if one is None or one.dest is None:
            return super().undoable()
        job = self.job_at_cursor()
        return Undo(job.id, job_label(job), one.node) if job is not None and job.node != one.node else None

    # ---- drawing

    def draw(self, sheet: Sheet, look: DrawContext) -> None:
        self._collect(look)
        y = 2 if sheet.height >= 30 else 1
        drawing.counts_line(sheet, y, logic.counts(self.told.decisions if self.told else ()), self.shown)
        y += 2 if sheet.height >= 30 else 1
        silent = ", ".join(self.told.silent) if self.told is not None else ""
        if self.error or silent:
            text = self.error or f"{silent} did not answer: decisions made there are missing."
            sheet.put(2, y, fmt.cut(text, sheet.width - 4), "busy")
            y += 1
        self.cursor_y = None
        y = self.draw_filter(sheet, y, self._total)
        if not self._entries and self._total:
            sheet.put(2, y, self.no_match(), "muted")
            return
        if not self._entries:
            text = "No decisions or events yet." if self.shown == "all" else "No entries of this kind yet."
            sheet.put(2, y, text, "muted")
            sheet.put(2, y + 1, f"Press {key_for('node.balance')} to turn on automatic balancing.", "faint")
            spare_loads(
                sheet, x=2, y=y + 3, width=sheet.width - 4, bottom=sheet.height - 1, nodes=look.view.nodes, look=look
            )
            return
        beside = sheet.width >= 130
        bottom = sheet.height - 1
        low = 0 if beside or sheet.height < 20 else min(16, sheet.height // 3)
        width = max(LIST_WIDTH, sheet.width - ANSWER_WIDTH) if beside else sheet.width - 1
        sheet.title(2, y, width - 4, "Events", [("newest first", "muted")])
        self._list(sheet, y + 1, bottom - low, width)
        entry, look = self._entries[self._at], self.with_kept_moves(look)
        if beside:
            spare_loads(
                sheet,
                x=2,
                y=y + len(self._entries) + 2,
                width=width - 4,
                bottom=bottom,
                nodes=look.view.nodes,
                look=look,
            )
            x = width + 3
            draw_answer(sheet, x, y, width=sheet.width - x - 2, height=bottom - y, entry=entry, look=look)
        elif low:
            draw_answer(sheet, x=2, y=bottom - low + 1, width=sheet.width - 4, height=low - 1, entry=entry, look=look)

    def _list(self, sheet: Sheet, y: int, bottom: int, width: int) -> None:
        room = max(1, bottom - y)
        self.top = max(0, min(self.top, len(self._entries) - room))
        self.top = min(max(self.top, self._at - room + 1), self._at)
        for number, entry in enumerate(self._entries[self.top : self.top + room]):
            chosen = self.top + number == self._at
            self.cursor_y = y + number if chosen else self.cursor_y
            drawing.entry_line(sheet, y + number, width, entry, self.om.clock(), chosen=chosen)
        scroll_bar(sheet, width, y, room, self.top, len(self._entries))

    # ---- keys

    def action_down(self, lines: int) -> None:
        """Move the cursor."""
        if self._entries:
            self._at = max(0, min(len(self._entries) - 1, self.row() + lines))
            self.key = self._entries[self._at].key
            self.redraw()

    def clicked(self, hit: Hit, count: int) -> None:
        if hit[0] == "entry":
            self.key = str(hit[1])
            self.redraw()

    def copied(self) -> tuple[str, str]:
        if not self._entries:
            return "", ""
        entry = self._entries[self.row()]
        return f"the entry for {entry.subject}", self.uncut(("entry", entry.key))

    def uncut(self, hit: Hit) -> str:
        entry = next((entry for entry in self._entries if hit == ("entry", entry.key)), None)
        return logic.in_words(entry, self.om.view) if entry and self.om.view else super().uncut(hit)

    def action_export(self) -> None:
        """Write the visible entries to a new private file in the current directory, as JSON lines, newest first."""
        look = self.om.look()
        if look is None or not self._entries:
            return
        moves = self.with_kept_moves(look).moves()
        name = time.strftime("omview-decisions-%Y-%m-%d-%H%M%S.jsonl", time.localtime(self.om.clock()))
        lines = [json_text(logic.entry_fields(one, look.view, logic.move_of(one, moves))) for one in self._unfolded]
        try:
            with open(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="ascii") as file:
                file.writelines(lines)
        except OSError as error:
            self.om.toast("export", [[("Not exported: ", "bad b"), (str(error.strerror), "text")]], spec="bad")
        else:
            said = f" {fmt.count(len(lines), 'line')} to"
            self.om.toast("export", [[("Saved", "text"), (said, "text")], [(name, "text b")]])

    def action_views(self) -> None:
        """Show all entries, only moves, only jobs left alone, or only events."""
        self.shown = VIEWS[(VIEWS.index(self.shown) + 1) % len(VIEWS)]
        self.redraw()
