"""All that is known of one job or list, in full: the details below the table of screen 8 are cut to fit."""

from __future__ import annotations

from typing import ClassVar

from textual.binding import Binding, BindingType

from omcore.types import JobView
from omview import format as fmt
from omview.dialogs.text_input import ScrolledDialog, draw_keys
from omview.model.cluster import job_label
from omview.model.job_rows import explanation, state_of, state_style
from omview.screens.job_facts import facts
from omview.widgets.sheet import Ink, Sheet

_LABEL = 11
_MOST_LINES = 40  # of one fact


class JobDescriptionDialog(ScrolledDialog):
    """Describes a job, and follows it while it is open."""

    BINDINGS: ClassVar[list[BindingType]] = [Binding("enter", "close", show=False)]

    def __init__(self, job: JobView) -> None:
        super().__init__()
        self.job = job

    def wanted(self) -> tuple[int, int]:
        width = min(100, self.size.width)
        return width, min(self.size.height - 2, len(self._lines(width - 6)) + 7)

    def draw(self, sheet: Sheet) -> None:
        view = self.om.view
        job = self.job = next((one for one in view.jobs if one.id == self.job.id), self.job) if view else self.job
        x = sheet.put(3, 1, fmt.cut_middle(job_label(job), sheet.width // 2), "text b")
        sheet.put(x + 2, 1, state_of(job), state_style(job))
        if self.text:
            sheet.right(sheet.width - 3, 1, [("search: ", "muted"), (fmt.cut(self.text, 20), "text b")])
        self.draw_lines(sheet, 3, self._lines(sheet.width - 6) or [[("Nothing matches.", "muted")]])
        draw_keys(sheet, (("type", "to search"), ("↑↓", "more"), ("esc", "close")))

    def _lines(self, width: int) -> list[Ink]:
        said = fmt.wrap(explanation(self.job), width, _MOST_LINES)
        found: list[Ink] = [*([(line, "text")] for line in said), []] if said and not self.text else []
        for label, text in facts(self.job, self.om.view) if self.om.view else ():
            if self.text.lower() in f"{label} {text}".lower():
                lines = enumerate(fmt.wrap(text, width - _LABEL, _MOST_LINES))
                found += [[(f"{label * (not row):<{_LABEL}}", "muted"), (line, "text")] for row, line in lines]
        return found
