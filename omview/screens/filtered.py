"""Screens with a list that can be filtered: the filter works while it is typed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

from textual import events, on
from textual.app import ComposeResult
from textual.widgets import Input

from omcore.types import replace
from omview.commands import Situation, key_for
from omview.model.process_rows import Filter, next_hit
from omview.saved_layouts import State
from omview.screens.base import OmScreen
from omview.widgets.filter_bar import FilterInput, draw_bar
from omview.widgets.sheet import Sheet


class FilteredScreen(OmScreen):
    """A screen with a filter. Subclasses apply it to their rows and draw its bar with `draw_filter`."""

    FINDS: ClassVar[bool] = True  # whether the screen has a cursor that can jump to matches
    filter: Filter[Any]  # set by each subclass

    def __init__(self) -> None:
        super().__init__()
        self.entry_at = (0, 0, 0)  # column, row and width of the input field
        self._found_from = 0  # the row at which the incremental search starts

    def compose(self) -> ComposeResult:
        yield from super().compose()
        yield FilterInput(self.close_entry, self._turn_entry)

    def listed(self) -> Sequence[Any]:
        """Return the listed items in their order, as the filter sees them."""
        return ()

    def row(self) -> int:
        """Return the row of the cursor."""
        return 0

    def find(self, start: int) -> None:
        """Go to the next row that the filter finds, from `start` on and wrapping around."""
        rows = self.listed()
        place = next_hit(rows, self.filter.test, start) if self.filter.test is not None else None
        if place is not None:
            self.go_to_row(place)

    def go_to_row(self, place: int) -> None:
        """Move the cursor to a row."""
        self.action_down(place - self.row())

    def filter_changed(self, *, typed: bool) -> None:
        """React to a change of the filter. `typed` is True if a key press caused it."""
        if typed and self.filter.finds is not None:
            self.find(self._found_from)

    def situation(self) -> Situation:
        return replace(super().situation(), filtered=bool(self.text), typing=self.focused is not None)

    def state(self) -> State:
        return {"filter": self.text, "finding": self.filter.finding}

    def restore(self, state: State) -> None:
        self.filter.finding = state.get("finding") is True
        self.filter.type(str(state.get("filter") or ""))

    def draw_filter(self, sheet: Sheet, y: int, total: int) -> int:
        """Draw the bar if there is a filter; return the row below.  `total` counts items before filtering."""
        typing = self.focused is not None
        if not typing and not self.text:
            return y
        rows, finds = self.listed(), self.filter.finds
        count = sum(map(finds, rows)) if finds is not None else len(rows)
        self.entry_at = draw_bar(sheet, y, self.filter, (count, total), typing=typing, turns=self.FINDS)
        return y + 1

    def no_match(self) -> str:
        """Return the message to show when no row matches the filter."""
        return f"Nothing matches {self.text}. {key_for('app.escape')} clears the filter."

    @property
    def text(self) -> str:
        """The text of the filter."""
        return self.filter.text

    def set_filter(self, text: str) -> None:
        """Set the text of the filter."""
        typed = text != self.filter.text
        self.filter.type(text)
        self.filter_changed(typed=typed and self.focused is not None)
        self.redraw()

    def open_entry(self, *, finding: bool) -> None:
        """Open the filter input. With `finding`, no rows are hidden and the cursor jumps to matches."""
        self.filter.finding = finding
        entry = self.query_one("#entry", Input)
        entry.value = self.text
        entry.cursor_position = len(self.text)
        # `focus()` is deferred, so set the focus directly: keys typed right after the slash belong in the input.
        entry.add_class("-open")
        entry.display = True
        self.set_focus(entry)
        self.set_filter(self.text)
        self._place_entry()

    def _place_entry(self) -> None:
        entry, (x, y, width) = self.query_one("#entry", Input), self.entry_at
        entry.styles.offset, entry.styles.width = (x, y), width

    def _turn_entry(self) -> None:
        self.filter.finding = self.FINDS and not self.filter.finding
        self.set_filter(self.query_one("#entry", Input).value)
        self._place_entry()

    def take_early(self, event: events.Key) -> bool:
        if not isinstance(self.focused, FilterInput):
            return False
        if event.key in {"enter", "escape"}:
            self.close_entry()
        elif event.key == "tab":
            self._turn_entry()
        elif event.is_printable and event.character:
            self.focused.insert_text_at_cursor(event.character)
        else:
            return False
        return True

    def close_entry(self) -> None:
        """Close the filter input, keeping the filter."""
        entry = self.query_one("#entry", Input)
        entry.remove_class("-open")
        entry.display = False
        self.set_focus(None)
        self.set_filter(entry.value)  # the change event for the last key may still be queued

    @on(Input.Changed, "#entry")
    def typed(self, event: Input.Changed) -> None:
        """Apply the filter after each letter."""
        self.set_filter(event.value)

    def action_filter(self) -> None:
        """Type a filter."""
        if self.may("filter"):
            self._found_from = self.row()
            self.open_entry(finding=False)

    def action_find(self) -> None:
        """Go to the next match, or type what to find."""
        if self.filter.test is None:
            self._found_from = self.row()
            self.open_entry(finding=True)
        else:
            self.find(self.row() + 1)

    def action_leave(self) -> None:
        """Close the filter input if it is open, otherwise a toast, otherwise clear the filter."""
        if self.focused is not None:
            self.close_entry()
        elif self.om.toasts or not self.text:
            super().action_leave()
        else:
            self.filter.finding = False
            self.set_filter("")

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        if action == "leave" and self.focused is not None:
            return True
        return super().check_action(action, parameters)
