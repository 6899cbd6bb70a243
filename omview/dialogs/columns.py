"""Choosing the columns of the process table."""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

from textual.binding import Binding, BindingType

from omview.dialogs.base import Dialog, choice_row
from omview.widgets.process_table import CHOICES
from omview.widgets.sheet import Hit, Sheet


class ColumnsDialog(Dialog[None]):
    """Lets the user show and hide columns. It updates `hidden` in place, so the table changes immediately."""

    WIDTH, HEIGHT = 46, len(CHOICES) + 6
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape,enter,c,q", "close", show=False),
        Binding("down,j", "choose(1)", show=False),
        Binding("up,k", "choose(-1)", show=False),
        Binding("space,left,right", "turn", show=False),
    ]

    def __init__(self, hidden: set[str], changed: Callable[[], None]) -> None:
        super().__init__()
        self.hidden, self._changed = hidden, changed
        self.at = 0

    def action_choose(self, step: int) -> None:
        """Move the selection by `step` entries in the list of columns."""
        self.at = max(0, min(len(CHOICES) - 1, self.at + step))
        self.redraw()

    def action_turn(self) -> None:
        """Show or hide the column."""
        self.hidden ^= {CHOICES[self.at][0]}
        self._changed()
        self.redraw()

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "column" and isinstance(hit[1], int):
            self.at = hit[1]
            self.action_turn()

    def draw(self, sheet: Sheet) -> None:
        sheet.put(3, 1, "Columns", "text b")
        for index, (name, head, meaning) in enumerate(CHOICES):
            y = 3 + index
            choice_row(sheet, y, ("column", index), selected=index == self.at)
            shown = name not in self.hidden
            sheet.put(3, y, "✓" if shown else "·", "accent b" if shown else "faint")
            sheet.put(6, y, head, "text b" if shown else "muted")
            sheet.put(17, y, meaning, "faint")
        sheet.ink(
            3,
            sheet.height - 2,
            [("space", "accent b"), (" show or hide   ", "muted"), ("esc", "accent b"), (" done", "muted")],
        )
