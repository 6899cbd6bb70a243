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
        """The names of the saved views that contain the typed text; the one that equals it comes first."""
        names = [name for name in self.om.memory.views if self.text.lower() in name.lower()]
        typed = self.text.strip()
        return [typed, *(name for name in names if name != typed)] if typed in self.om.memory.views else names

    @property
    def new_name(self) -> str:
        """The typed name if no view has it, else "".  Its line follows those of `names`."""
        return "" if self.text.strip() in self.om.memory.views else self.text.strip()

    @property
    def selected(self) -> str:
        """The name of the selected view; "" on the line that saves."""
        return next(iter(self.names[self.at :]), "")

    def count(self) -> int:
        return len(self.names) + bool(self.new_name)

    def action_close(self) -> None:
        """Close the dialog without changing the view."""
        self.dismiss(None)

    def action_take(self) -> None:
        """Open the selected view, or save the current one under the typed name."""
        if self.selected:
            self.dismiss(self.selected)
        else:
            self._save()

    def _save(self) -> None:
        if (name := self.new_name) and len(self.om.memory.views) < MOST_VIEWS:
            self.om.memory.views[name] = self.now
            self.om.memory.save()
            self.dismiss(None)
            self.om.sentence("views", f"Saved this view as {name}.")

    def action_forget(self) -> None:
        """Delete the selected view."""
        if self.selected:
            del self.om.memory.views[self.selected]
            self.om.memory.save()
            self.action_choose(0)

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "view":
            self.dismiss(str(hit[1]))
        elif hit[0] == "save":
            self._save()

    def draw(self, sheet: Sheet) -> None:
        names = self.names
        sheet.put(3, 1, "Saved views", "text b")
        self.draw_input(sheet, 3, ("name  ", "muted"), self.text, ("type a new name to save the current view", "faint"))
        for row, index in enumerate(self.seen(sheet.height - 8)):
            if index < len(names):
                self._draw_view(sheet, 5 + row, names[index], index == self.at)
            else:
                self._draw_saving(sheet, 5 + row, index == self.at)
        if not self.count():
            sheet.put(3, 5, "None yet.", "muted")
        draw_keys(sheet, (("enter", "show" if self.selected else "save"), ("del", "delete"), ("esc", "close")))

    def _draw_view(self, sheet: Sheet, y: int, name: str, selected: bool) -> None:
        view = self.om.memory.views[name]
        choice_row(sheet, y, ("view", name), selected=selected)
        sheet.put(3, y, fmt.cut_middle(name, 30), "text b")
        state = {
            key: " ".join(map(str, one)) if isinstance(one, list | tuple) else one for key, one in view.state.items()
        }
        told = ", ".join(f"{key} {value}" for key, value in state.items() if value and value is not True)
        sheet.put(35, y, fmt.cut(f"{view.screen}  {told}", sheet.width - 38), "muted")

    def _draw_saving(self, sheet: Sheet, y: int, selected: bool) -> None:
        choice_row(sheet, y, ("save", self.new_name), selected=selected)
        text = f"save this screen as {self.new_name}"
        if len(self.om.memory.views) >= MOST_VIEWS:
            text = f"{MOST_VIEWS} views are saved. Delete one to save another."
        sheet.put(3, y, fmt.cut(text, sheet.width - 6), "text")
