"""The dialog for saved views, which are named screen layouts."""

from __future__ import annotations

from typing import ClassVar

from textual.binding import Binding, BindingType

from omview import format as fmt
from omview.dialogs.base import choice_row
from omview.dialogs.text_input import ChosenDialog, draw_keys
from omview.saved_layouts import MOST_VIEWS, View
from omview.widgets.sheet import Hit, Sheet


class ViewsDialog(ChosenDialog[str]):
    """Lets the user pick a saved view and returns its name. Typing a new name saves the current layout."""

    WIDTH, HEIGHT = 72, 20
    LONGEST = 40
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("enter", "take", show=False),
        Binding("delete", "forget", show=False),
    ]

    def __init__(self, now: View) -> None:
        super().__init__()
        self.now = now

    @property
    def names(self) -> list[str]:
        """The names of the saved views that contain the typed text."""
        return [name for name in self.om.memory.views if self.text.lower() in name.lower()]

    def count(self) -> int:
        return len(self.names)

    def action_close(self) -> None:
        """Close the dialog without changing the view."""
        self.dismiss(None)

    def action_take(self) -> None:
        """Open the selected view, or save the current one if the typed name is new."""
        names, name = self.names, self.text.strip()
        if names:
            self.dismiss(names[min(self.at, len(names) - 1)])
        elif name and len(self.om.memory.views) < MOST_VIEWS:
            self.om.memory.views[name] = self.now
            self.om.memory.save()
            self.dismiss(None)
            self.om.sentence("views", f"Saved this view as {name}.")

    def action_forget(self) -> None:
        """Delete the selected view."""
        if names := self.names:
            del self.om.memory.views[names[min(self.at, len(names) - 1)]]
            self.om.memory.save()
            self.redraw()

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "view":
            self.dismiss(str(hit[1]))

    def draw(self, sheet: Sheet) -> None:
        names = self.names
        sheet.put(3, 1, "Saved views", "text b")
        self.draw_input(sheet, 3, ("name  ", "muted"), self.text, ("type a new name to save the current view", "faint"))
        for row, index in enumerate(self.seen(sheet.height - 8)):
            y, name = 5 + row, names[index]
            view = self.om.memory.views[name]
            choice_row(sheet, y, ("view", name), selected=index == self.at)
            sheet.put(3, y, fmt.cut_middle(name, 30), "text b")
            told = ", ".join(f"{key} {value}" for key, value in view.state.items() if value and value is not True)
            sheet.put(35, y, fmt.cut(f"{view.screen}  {told}", sheet.width - 38), "muted")
        if not names:
            text = f"enter saves this screen as {self.text.strip()}" if self.text.strip() else "None yet."
            sheet.put(3, 5, fmt.cut(text, sheet.width - 6), "muted")
        draw_keys(sheet, (("enter", "show" if names else "save"), ("del", "delete"), ("esc", "close")))
