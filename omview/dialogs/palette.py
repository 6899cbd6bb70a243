"""The command palette: finds and runs commands by name. Unavailable commands are listed with the reason."""

from __future__ import annotations

from typing import ClassVar

from textual.binding import Binding, BindingType

from omview import format as fmt
from omview.commands import Situation, key_name
from omview.dialogs.text_input import ChosenDialog, draw_keys
from omview.model.palette import Offer, further, offers, search
from omview.widgets.sheet import Hit, Sheet


class Palette(ChosenDialog[Offer]):
    """Lets the user search for a command. The result is the selected offer, or None if cancelled."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape,ctrl+p", "close", show=False),
        Binding("enter", "run", show=False),
    ]
    WIDTH, HEIGHT = 84, 22

    def __init__(self, situation: Situation) -> None:
        super().__init__()
        self.here = offers(situation)
        self.all = self.here + further(situation)

    @property
    def hits(self) -> list[Offer]:
        """The offers that match the typed text."""
        return search(self.all if self.text else self.here, self.text)

    def count(self) -> int:
        return len(self.hits)

    def action_close(self) -> None:
        """Close the palette without running a command."""
        self.dismiss(None)

    def action_run(self) -> None:
        """Close the palette and return the selected command, if it is available."""
        hits = self.hits
        if hits and hits[self.at].able:
            self.dismiss(hits[self.at])

    def clicked(self, hit: Hit) -> None:
        if hit[0] == "offer" and isinstance(hit[1], int):
            self.at = hit[1]
            self.action_run()

    def draw(self, sheet: Sheet) -> None:
        hits = self.hits
        self.draw_input(
            sheet, 1, ("› ", "accent b"), fmt.cut(self.text, sheet.width - 24), ("type what you want to do", "faint")
        )
        sheet.right(sheet.width - 3, 1, [(f"{len(hits)} of {len(self.all)}", "muted")])
        sheet.put(3, 2, "─" * (sheet.width - 6), "line")
        for row, index in enumerate(self.seen(sheet.height - 6)):
            y, offer = 3 + row, hits[index]
            if index == self.at:
                sheet.fill(1, y, sheet.width - 2, 1, "sel")
            sheet.hit(1, y, sheet.width - 2, 1, "offer", index)
            x = sheet.put(
                3,
                y,
                fmt.cut(offer.title, sheet.width - 16),
                ("text b" if index == self.at else "text") if offer.able else "faint",
            )
            if offer.screen or not offer.able:
                sheet.put(x + 2, y, fmt.cut(offer.note, sheet.width - x - 12), "faint")
            sheet.right(sheet.width - 3, y, [(key_name(offer.command.keys[0]), "accent b" if offer.able else "faint")])
        if not hits:
            sheet.put(3, 4, "No command matches.", "muted")
        draw_keys(sheet, (("enter", "run"), ("↑↓", "choose"), ("esc", "close")))
