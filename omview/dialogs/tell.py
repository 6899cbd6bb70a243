"""The dialog for writing a message to a user's terminal."""

from __future__ import annotations

from typing import ClassVar

from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.widgets import Input

from omcore.types import ClusterView, SessionView
from omview import format as fmt
from omview.dialogs.base import Dialog
from omview.model.cluster import node_name
from omview.widgets.sheet import Sheet

MOST = 400


class TellDialog(Dialog[str | None]):
    """Asks for a one-line message. The result is the text, or None if cancelled."""

    WIDTH, HEIGHT = 76, 9
    AUTO_FOCUS = "#entry"
    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape", "close", show=False)]

    def __init__(self, session: SessionView, view: ClusterView) -> None:
        super().__init__()
        self.session, self.view = session, view

    def compose(self) -> ComposeResult:
        yield from super().compose()
        entry = Input(id="entry", compact=True, max_length=MOST)
        entry.cursor_blink = False
        yield entry

    def on_mount(self) -> None:
        entry = self.query_one("#entry", Input)
        entry.add_class("-open")
        entry.display = True
        entry.focus()
        super().on_mount()

    @on(Input.Submitted, "#entry")
    def submitted(self, event: Input.Submitted) -> None:
        """Close the dialog and return the typed message."""
        self.dismiss(event.value.strip() or None)

    def draw(self, sheet: Sheet) -> None:
        one = self.session
        x = sheet.put(3, 1, "Write to ", "text b")
        x = sheet.put(x, 1, fmt.cut_middle(one.user, 20), "accent b")
        sheet.put(x, 1, f" on {node_name(self.view, one.key.node)}, {one.tty}", "text b")
        sheet.put(3, 2, "The message appears on that terminal, with your name and the time.", "muted")
        sheet.put(3, 5, "─" * (sheet.width - 6), "line")
        entry = self.query_one("#entry", Input)
        left, top = (self.size.width - sheet.width) // 2, (self.size.height - sheet.height) // 2
        entry.styles.offset = (left + 4, top + 4)
        entry.styles.width = sheet.width - 8
        sheet.ink(3, 6, [("enter", "accent b"), (" send   ", "muted"), ("esc", "accent b"), (" cancel", "muted")])
