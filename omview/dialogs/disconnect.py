"""The question before a session is ended, with the programs that would end with it."""

from __future__ import annotations

from omcore.types import ClusterView, SessionView, replace
from omview import format as fmt
from omview.dialogs.base import Confirm, buttons
from omview.model.cluster import node_name
from omview.widgets.sheet import Ink, Sheet


class DisconnectDialog(Confirm):
    """Asks whether to end a login session."""

    BAR = "bad"
    WIDTH, HEIGHT = 76, 18

    def __init__(self, session: SessionView, view: ClusterView) -> None:
        super().__init__()
        ending = tuple(proc for proc in session.procs if not proc.outlives)
        count = len(ending) if session.inside else session.count
        self.session, self.view = replace(session, procs=ending, count=count), view

    def draw(self, sheet: Sheet) -> None:
        one = self.session
        ink: Ink = [
            ("Disconnect ", "text b"),
            (fmt.cut_middle(one.user, 20), "move b"),
            (f" from {node_name(self.view, one.key.node)}", "text b"),
            (f", {one.tty}" if one.tty else "", "muted"),
            (f", open for {fmt.age(one.age_s)}", "muted"),
        ]
        sheet.ink(3, 1, [part for part in ink if part[0]])
        if not one.procs:
            sheet.put(3, 3, "No program runs in it.", "text")
        else:
            terminal = "These programs lose their terminal; most end with it:"
            sheet.put(3, 3, terminal if one.tty else "These programs lose their connection:", "text")
        room = sheet.height - 9
        shown = one.procs[: room - (1 if one.count > room else 0)]
        for row, proc in enumerate(shown, 5):
            x = sheet.put(5, row, f"{proc.key.pid}", "faint") + 2 + min(proc.depth, 6) * 2
            sheet.put(x, row, fmt.cut_middle(proc.command, sheet.width - x - 3), "text b" if proc.front else "muted")
        if one.count > len(shown):
            sheet.put(5, 5 + len(shown), f"… and {one.count - len(shown)} more", "faint")
        if one.inside:
            sheet.put(3, 2, f"What runs in its {one.inside} keeps running.", "muted")
        buttons(sheet, sheet.height - 3, "Cancel", "Disconnect", on_no=self.on_no)
