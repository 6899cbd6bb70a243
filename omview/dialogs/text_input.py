"""Base classes for dialogs with text input, optionally with a scrollable or selectable list."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from textual import events
from textual.binding import Binding, BindingType

from omview.dialogs.base import Dialog
from omview.widgets.sheet import Ink, Sheet

END = 1_000_000  # more lines than any list has


class TypedDialog[Answer](Dialog[Answer | None]):
    """A dialog that collects input in `text` and calls `typed` on each change. Esc clears the text, then closes."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape", "close", show=False),
        Binding("backspace", "erase", show=False),
        Binding("ctrl+u", "clear", show=False),
    ]
    LONGEST = 400

    def __init__(self) -> None:
        super().__init__()
        self.text = ""

    def typed(self) -> None:
        """React to a change of `text`. The dialog is redrawn afterwards."""

    def _type(self, text: str) -> None:
        self.text = text[: self.LONGEST]
        self.typed()
        self.redraw()

    def on_key(self, event: events.Key) -> None:
        """Append printable characters to the text, overriding any key bindings."""
        if event.is_printable and event.character:
            event.stop()
            self._type(self.text + event.character)

    def on_paste(self, event: events.Paste) -> None:
        event.stop()
        self._type(self.text + "".join(char if char.isprintable() else " " for char in event.text.rstrip()))

    def draw_input(self, sheet: Sheet, y: int, prompt: tuple[str, str], shown: str, hint: tuple[str, str]) -> None:
        """Draw the input line: `prompt`, the visible part of the text, the cursor, and `hint` if nothing is typed."""
        x = sheet.ink(3, y, [prompt, (shown, "text b")])
        sheet.fill(x, y, 1, 1, "accent")
        if not self.text:
            sheet.put(x + 2, y, *hint)

    def action_erase(self) -> None:
        """Delete the last character."""
        self._type(self.text[:-1])

    def action_clear(self) -> None:
        """Clear the typed text."""
        self._type("")

    def action_close(self) -> None:
        """Clear the typed text, or close the dialog if it is already empty."""
        if self.text:
            self._type("")
        else:
            self.dismiss(None)


class ScrolledDialog(TypedDialog[None]):
    """A text input dialog with a list that the arrow and page keys scroll."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("down", "scroll(1)", show=False),
        Binding("up", "scroll(-1)", show=False),
        Binding("pagedown", "page(1)", show=False),
        Binding("pageup", "page(-1)", show=False),
        Binding("home", f"scroll({-END})", show=False),
        Binding("end", f"scroll({END})", show=False),
    ]

    def __init__(self) -> None:
        super().__init__()
        self.top, self._room = 0, 1

    def typed(self) -> None:
        self.top = 0

    def action_scroll(self, lines: int) -> None:
        """Scroll by this many lines."""
        self.top = max(0, self.top + lines)  # the upper limit is applied when drawing
        self.redraw()

    def action_page(self, pages: int) -> None:
        """Scroll by pages, with one line of overlap."""
        self.action_scroll(pages * max(1, self._room - 1))

    def scrolled(self, count: int, room: int) -> range:
        """Clamp the scroll position and return which of `count` lines are visible in `room` rows."""
        self._room = room
        self.top = max(0, min(self.top, count - room))
        return range(self.top, min(count, self.top + room))

    def draw_lines(self, sheet: Sheet, y: int, lines: Sequence[Ink]) -> None:
        """Draw the visible lines from row `y` down to the footer, and show the scroll position there."""
        seen = self.scrolled(len(lines), sheet.height - 3 - y)
        for row, index in enumerate(seen):
            sheet.ink(3, y + row, lines[index])
        if 0 < len(seen) < len(lines):
            shown = f"{seen.start + 1} to {seen.stop} of {len(lines)}"
            sheet.right(sheet.width - 3, sheet.height - 2, [(shown, "faint")])


class ChosenDialog[Answer](TypedDialog[Answer]):
    """A text input dialog with a selectable list. `at` is the index of the selected line."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("down,ctrl+n", "choose(1)", show=False),
        Binding("up", "choose(-1)", show=False),
        Binding("pagedown", "choose(6)", show=False),
        Binding("pageup", "choose(-6)", show=False),
    ]

    def __init__(self) -> None:
        super().__init__()
        self.at = 0

    def count(self) -> int:
        """Return the number of selectable lines."""
        raise NotImplementedError

    def typed(self) -> None:
        self.at = 0

    def action_choose(self, step: int) -> None:
        """Move the selection by `step` lines."""
        self.at = max(0, min(self.count() - 1, self.at + step))
        self.redraw()

    def seen(self, room: int) -> range:
        """Return the range of lines that fits in `room` rows and includes the selection."""
        first = max(0, min(self.at - room + 1, self.count() - room))
        return range(first, min(self.count(), first + room))


def draw_keys(sheet: Sheet, keys: Sequence[tuple[str, str]]) -> None:
    """Draw key hints at the bottom of a dialog."""
    sheet.ink(
        3, sheet.height - 2, [part for key, text in keys for part in ((key, "accent b"), (f" {text}   ", "muted"))]
    )
