"""The question before automatic balancing is switched on or off for all nodes."""

from __future__ import annotations

from omview import format as fmt
from omview.dialogs.base import Confirm, buttons
from omview.widgets.sheet import Sheet

BEGINS = (
    "A loaded node then sends jobs to less loaded nodes, starting with the job that gains most. "
    "Locks and the settings of jobs and nodes apply. Files that a job opens later must exist there, too."
)
ENDS = "Jobs then leave a node only on request. Moves in progress finish."


class BalanceDialog(Confirm):
    """Asks whether to turn automatic balancing on or off for all nodes."""

    BAR = "busy"
    WIDTH, HEIGHT = 76, 11

    def __init__(self, nodes: int, on: bool) -> None:
        super().__init__()
        self.nodes, self.on = nodes, on

    def draw(self, sheet: Sheet) -> None:
        title = (
            f"{fmt.count(self.nodes, 'node')} will balance the load." if self.on else "No node will balance any more."
        )
        sheet.put(3, 1, title, "text b")
        sheet.paragraph(3, 3, BEGINS if self.on else ENDS, sheet.width - 7, 4)
        buttons(sheet, sheet.height - 3, "Cancel", "Balance" if self.on else "Turn off", on_no=self.on_no)
