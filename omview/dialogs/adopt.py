"""The question before a process becomes a job."""

from __future__ import annotations

from omcore.types import ProcView
from omcore.types.moves import AS_USERS_JOB
from omview import format as fmt
from omview.dialogs.base import Confirm, buttons
from omview.widgets.sheet import Sheet

WHAT = (
    "It is frozen briefly and resumes as a job, with all its child processes. A small deputy takes its place: its "
    "shell, terminal and PID stay as they are. From then on it can move. If adoption fails, it keeps running."
)


class AdoptDialog(Confirm):
    """Asks whether to adopt a process as a job."""

    BAR = "move"
    WIDTH, HEIGHT = 76, 14

    def __init__(self, proc: ProcView) -> None:
        super().__init__()
        self.proc = proc

    def draw(self, sheet: Sheet) -> None:
        name, pid = fmt.cut_middle(self.proc.name, 30), fmt.pid_suffix(self.proc.key.pid)
        sheet.ink(3, 1, [("Make ", "text b"), (name, "move b"), (pid, "faint"), (" a job?", "text b")])
        sheet.put(3, 2, fmt.cut_middle(self.proc.command, sheet.width - 7), "muted")
        y = sheet.paragraph(3, 4, WHAT, sheet.width - 7, 4)
        if self.proc.user != "root":
            sheet.paragraph(3, y, f"{AS_USERS_JOB}.", sheet.width - 7, 2, "busy")
        buttons(sheet, sheet.height - 3, "Cancel", "Adopt it", on_no=self.on_no)
