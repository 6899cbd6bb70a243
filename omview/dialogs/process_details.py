"""The searchable details of a process: location, files, sockets, threads, limits and environment."""

from __future__ import annotations

from typing import ClassVar

from textual.binding import Binding, BindingType

from omcore.errors import OmError
from omcore.types import ProcSection, ProcView
from omview import format as fmt
from omview.background import start_worker
from omview.dialogs.text_input import ScrolledDialog, draw_keys
from omview.model.cluster import node_name
from omview.widgets.sheet import Ink, Sheet


class ProcessDetailsDialog(ScrolledDialog):
    """Shows a process's details in sections. They are fetched on opening, and Enter refreshes them."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("enter", "ask", show=False),
    ]

    def __init__(self, proc: ProcView) -> None:
        super().__init__()
        self.proc = proc
        self.sections: tuple[ProcSection, ...] = ()
        self.said = "Asking its node …"

    def wanted(self) -> tuple[int, int]:
        return min(130, self.size.width), max(10, self.size.height - 4)

    def on_mount(self) -> None:
        super().on_mount()
        self.action_ask()

    def action_ask(self) -> None:
        """Fetch the current details of the process."""
        start_worker(self, self._ask, group="inside", exclusive=True)

    async def _ask(self) -> None:
        try:
            self.sections, self.said = await self.om.feed.client.inside(self.proc.key), ""
        except OmError as error:
            self.said = fmt.with_hint(error.text, error.hint)
        self.redraw()

    def draw(self, sheet: Sheet) -> None:
        width, proc = sheet.width - 6, self.proc
        where = node_name(self.om.view, proc.key.node) if self.om.view else ""
        x = sheet.ink(3, 1, [(fmt.cut_middle(proc.name, 30), "text b"), (fmt.pid_suffix(proc.key.pid), "muted")])
        sheet.put(x + 2, 1, f"{proc.user} on {where}", "muted")
        if self.text:
            sheet.right(sheet.width - 3, 1, [("search: ", "muted"), (fmt.cut(self.text, 30), "text b")])
        self.draw_lines(sheet, 3, self._lines(width))
        draw_keys(sheet, (("type", "to search"), ("↑↓", "more"), ("enter", "refresh"), ("esc", "close")))

    def _lines(self, width: int) -> list[Ink]:
        if self.said:
            return [[(line, "muted")] for line in fmt.wrap(self.said, width, 4)]
        found: list[Ink] = []
        for section in self.sections:
            kept = [line for line in section.lines if self.text.lower() in line.lower()]
            if not kept:
                continue
            more = f"  the first {len(section.lines)} of {section.count}" if section.count > len(section.lines) else ""
            found.append([(section.title, "text b"), (f"  {section.count}", "faint"), (more, "busy")])
            found += [[(fmt.cut_middle(line, width), "text")] for line in kept]
            found.append([])
        return found or [[("Nothing matches.", "muted")]]
