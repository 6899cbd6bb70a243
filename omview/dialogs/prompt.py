"""A question that is answered by one typed line: a time, a niceness, a signal, a host."""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

from textual.binding import Binding, BindingType

from omcore.errors import UsageError
from omview import format as fmt
from omview.dialogs.text_input import TypedDialog, draw_keys
from omview.widgets.sheet import Sheet


class Prompt[Answer](TypedDialog[Answer]):
    """Asks for a line of text and returns it parsed by `read`. Stays open if `read` raises `UsageError`."""

    WIDTH, HEIGHT = 70, 10
    BINDINGS: ClassVar[list[BindingType]] = [Binding("enter", "take", show=False)]

    def __init__(self, question: str, about: str, verb: str, read: Callable[[str], Answer], default: str = "") -> None:
        """Create the prompt. `verb` labels the Enter key, and `default` replaces empty input."""
        super().__init__()
        self._question, self._about, self._verb, self._read, self._default = question, about, verb, read, default
        self._error = ""

    def typed(self) -> None:
        self._error = ""

    def action_take(self) -> None:
        """Parse the input and close the prompt, or show the error."""
        try:
            self.dismiss(self._read(self.text.strip() or self._default))
        except UsageError as error:
            self._error = fmt.with_hint(error.text, error.hint)
            self.redraw()

    def draw(self, sheet: Sheet) -> None:
        width = sheet.width - 6
        sheet.put(3, 1, fmt.cut(self._question, width), "text b")
        self.draw_input(sheet, 3, ("› ", "accent b"), fmt.cut_middle(self.text, width - 3), (self._default, "muted"))
        sheet.paragraph(3, 5, self._error or self._about, width, 2, "busy" if self._error else "muted")
        draw_keys(sheet, (("enter", self._verb), ("esc", "clear, close")))
