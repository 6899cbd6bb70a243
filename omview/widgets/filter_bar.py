"""The bar that shows a filter, and the line for typing it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from textual import events
from textual.widgets import Input

from omview import format as fmt
from omview.commands import by_id, key_for
from omview.model.process_rows import Filter
from omview.widgets.sheet import Ink, Sheet

WIDE = 100  # minimum width at which the bar shows key hints


class FilterInput(Input):
    """The filter's input field. It handles the closing key itself, because later keys are meant for the list."""

    def __init__(self, close: Callable[[], None], turn: Callable[[], None]) -> None:
        """Create the input field. `turn` switches between filter mode and find mode."""
        super().__init__(id="entry", compact=True, select_on_focus=False)
        self.cursor_blink = False
        self._close, self._turn = close, turn

    def on_key(self, event: events.Key) -> None:
        """Close the field on Enter or Esc, switch modes on Tab, and pass keys that arrive after closing to the app."""
        late = not self.has_class("-open")
        if late:
            self.app.post_message(events.Key(event.key, event.character))
        elif event.key in {"enter", "escape"}:
            self._close()
        elif event.key == "tab":
            self._turn()
        else:
            return
        event.stop()
        event.prevent_default()


def draw_bar(
    sheet: Sheet,
    y: int,
    chosen: Filter[Any],
    counts: tuple[int, int],
    *,
    typing: bool,
    turns: bool = True,
    note: Sequence[tuple[str, str]] = (),
    instead: str = "",
) -> tuple[int, int, int]:
    """Draw the filter bar and return the column, row and width of its input field.

    `counts` is (matches, total). `turns` says whether find mode is available. `note` precedes the counts, and `instead`
    is shown while the filter is empty.
    """
    sheet.fill(0, y, sheet.width, 1, "panel")
    sheet.put(1, y, key_for("show.filter"), "accent b")
    sheet.hit(0, y, sheet.width, 1, "key", by_id("show.filter").keys[0])
    shown, total = counts
    tail: Ink = [*note, (str(shown), "text b"), (f" of {total}", "muted")]
    if sheet.width >= WIDE:
        tail.append((" match" if chosen.finding else " shown", "muted"))
        if typing and turns:
            tail += [
                ("   ", "text"),
                ("tab", "accent b"),
                (" hide others" if chosen.finding else " find only", "muted"),
            ]
        elif chosen.finding and chosen.test:
            tail += [("   ", "text"), (key_for("show.find"), "accent b"), (" next", "muted")]
        if chosen.text and not typing:
            tail += [("   ", "text"), (key_for("app.escape"), "accent b"), (" clear", "muted")]
    elif chosen.finding:
        tail.append((" found", "muted"))
    end = sheet.right(sheet.width - 2, y, tail)
    room = end - 5
    if sheet.width >= WIDE and not typing:
        # The hint for clearing appears with the first letter, and the input field must not cover it.
        room -= len(f"   {key_for('app.escape')} clear")
    if chosen.error:
        error = chosen.error if chosen.error.endswith("?") else f"{chosen.error}."
        whole = f"{error} Showing the last valid filter."
        sheet.put(3, y, whole if fmt.cells(whole) <= room else fmt.cut(error, room), "busy")
    elif chosen.text:
        sheet.ink(3, y, highlight(fmt.cut(chosen.text, room)))
    elif instead:
        sheet.put(3, y, fmt.cut(instead, room), "faint")
    else:
        x = sheet.put(3, y, "type to find:" if chosen.finding else "type to filter:", "faint")
        for example in chosen.examples:
            if x + 2 + len(example) > 3 + room:
                break
            x = sheet.put(x + 2, y, example, "faint")
    return 3, y, room


def highlight(text: str) -> Ink:
    """Return a filter with its fields and negations marked."""
    ink: Ink = []
    for index, word in enumerate(text.split(" ")):
        if index:
            ink.append((" ", "text"))
        sign = next((sign for sign in (">=", "<=", "!=", ">", "<", "=") if sign in word), "")
        if word[:1] in {"!", "-"}:
            ink.append((word[0], "hot b"))
            word = word[1:]
        if sign:
            name, _, value = word.partition(sign)
            ink += [(name, "own"), (sign, "muted"), (value, "text b")]
        else:
            ink.append((word, "text b"))
    return [(part, spec) for part, spec in ink if part]
