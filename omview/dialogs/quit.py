"""The dialog that confirms quitting while a job is moving, or while queued jobs depend on this app's engine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from textual.binding import Binding, BindingType

from omview import format as fmt
from omview.dialogs.base import Confirm, buttons
from omview.widgets.sheet import Sheet

MOVE_STOPS = "The engine runs in this window: the move is rolled back, and the job resumes where it was."
QUEUE_STOPS = (
    "The engine runs in this window. Waiting jobs are kept, but none starts until an engine runs again. "
    "To start one in the background: omview serve --daemon"
)


class QuitDialog(Confirm):
    """Confirms quitting. `embedded` means that the engine exits with the app; `queued` names the affected jobs."""

    BAR = "busy"
    WIDTH = 72
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("q", "yes", show=False),
    ]

    def __init__(self, moving: int, embedded: bool, note: str, queued: Sequence[str]) -> None:
        super().__init__()
        self.reasons: list[tuple[str, str]] = []
        if moving:
            text = "The engine finishes the move in the background."
            if embedded:
                text = note or MOVE_STOPS
            self.reasons.append((f"{fmt.count(moving, 'job is', 'jobs are')} moving.", text))
        if queued:
            self.reasons.append((f"Quitting stops the queue: {fmt.some(queued)}.", QUEUE_STOPS))

    def wanted(self) -> tuple[int, int]:
        return self.WIDTH, 4 + 6 * len(self.reasons)

    def draw(self, sheet: Sheet) -> None:
        for index, (title, text) in enumerate(self.reasons):
            sheet.put(3, 1 + 6 * index, fmt.cut(title, sheet.width - 7), "text b")
            sheet.paragraph(3, 3 + 6 * index, text, sheet.width - 7, 3)
        buttons(sheet, sheet.height - 3, "Cancel", "Quit", on_no=self.on_no)
