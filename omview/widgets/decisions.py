"""The list of screen 6 and the counts above it."""

from __future__ import annotations

from omview import format as fmt
from omview.model.decisions import DecisionCounts, LogEntry
from omview.widgets.sheet import Ink, Sheet, ink_width


def counts_line(sheet: Sheet, y: int, total: DecisionCounts, shown: str) -> None:
    """Draw the counts of decisions, and which of them are listed."""
    ink: Ink = [(fmt.count(total.decisions, "decision"), "text b")]
    for number, word in ((total.moved, "moved automatically"), (total.left, "left alone")):
        ink += [("   ", "text"), (str(number), "text b"), (f" {word}", "muted")]
    if total.failed:
        ink += [("   ", "text"), (str(total.failed), "busy b"), (" not moved", "muted")]
    x = sheet.ink(2, y, ink)
    right: Ink = [("shown: ", "muted"), (shown, "text b")]
    if x + ink_width(right) + 3 < sheet.width:
        sheet.right(sheet.width - 2, y, right)


def entry_line(sheet: Sheet, y: int, width: int, entry: LogEntry, now: float, *, chosen: bool) -> None:
    """Draw one line of the list in `width` cells."""
    if chosen:
        sheet.fill(0, y, width, 1, "sel")
        sheet.put(0, y, "▌", "accent")
    sheet.hit(0, y, width, 1, "entry", entry.key)
    loud = "text" if entry.loud else "faint"
    x = sheet.put(2, y, fmt.stamp(entry.at, now), "faint") + 1
    x = sheet.put(x, y, entry.sign, entry.spec) + 1
    sheet.put(x, y, fmt.cut(entry.word, 10), "text" if entry.loud else "muted")
    x += 11
    subject = 12 if width < 90 else 16
    sheet.put(x, y, fmt.cut_middle(entry.subject, subject), "text b" if entry.loud else "muted")
    x += subject + 1
    if entry.where and width >= 60:
        room = 17 if width < 90 else 24
        sheet.put(x, y, fmt.cut_middle(entry.where, room), loud)
        x += room + 1
    sheet.put(x, y, fmt.cut(entry.reason, width - x - 1), "muted" if entry.loud else "faint")
