"""Jump mode: labels each clickable area with a letter, which the user types to click it."""

from __future__ import annotations

import string
from typing import cast

from textual import events
from textual.app import ComposeResult
from textual.screen import ModalScreen

from omview.commands import by_id
from omview.context import AppContext
from omview.widgets.canvas import TIME, Canvas
from omview.widgets.sheet import Area, Hit, Sheet

LETTERS = string.ascii_lowercase + string.ascii_uppercase + string.digits


def labelled(areas: list[Area]) -> dict[str, Area]:
    """Assign letters to the clickable areas, top to bottom. If letters run out, rows take priority over key hints."""
    spots: dict[tuple[int, int], Area] = {}
    for area in areas:
        if area.hit != ("key", by_id("app.escape").keys[0]) and area.hit[0] != TIME:  # skip toasts, timelines
            spots[area.x, area.y] = area  # what was drawn last is on top
    chosen = sorted(spots.values(), key=lambda area: (area.hit[0] == "key", area.y, area.x))[: len(LETTERS)]
    return dict(zip(LETTERS, sorted(chosen, key=lambda area: (area.y, area.x)), strict=False))


class JumpScreen(ModalScreen[Hit | None]):
    """Overlays the screen with jump letters and returns the chosen area. Any other key cancels."""

    AUTO_FOCUS = ""

    def __init__(self, sheet: Sheet) -> None:
        super().__init__()
        self._below = sheet
        self.spots = labelled(sheet.areas)

    def compose(self) -> ComposeResult:
        """Create the canvas for the jump overlay."""
        yield Canvas(cast(AppContext, self.app).paint, id="jump")

    def on_mount(self) -> None:
        """Draw the overlay once, so that nothing moves while the user looks for a letter."""
        below = self._below
        sheet = Sheet(below.width, below.height)
        for y in range(below.height):
            sheet.chars[y], sheet.grounds[y] = list(below.chars[y]), list(below.grounds[y])
            sheet.specs[y] = ["faint"] * below.width
        for letter, area in self.spots.items():
            sheet.fill(area.x, area.y, 1, 1, "accent")
            sheet.put(area.x, area.y, letter, "bg b")
        canvas = self.query_one("#jump", Canvas)
        canvas.styles.width, canvas.styles.height = below.width, below.height
        canvas.show(sheet, cast(AppContext, self.app).paint)

    def on_key(self, event: events.Key) -> None:
        """Close the overlay and return the area labelled with the typed letter, if any."""
        event.stop()
        spot = self.spots.get(event.character or "")
        self._answer(spot.hit if spot is not None else None)

    def on_resize(self, event: events.Resize) -> None:
        """Close the overlay, because a resize invalidates it."""
        if (event.size.width, event.size.height) != (self._below.width, self._below.height):
            self._answer(None)

    def _answer(self, hit: Hit | None) -> None:
        """Close the overlay with `hit`, unless an earlier key has closed it already."""
        if self.is_current:
            self.dismiss(hit)
