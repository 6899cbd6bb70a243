"""The lower part of the Jobs screen for a workflow: its counts, and a line for each step that has failed."""

from __future__ import annotations

from omcore.types import ClusterView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import node_name
from omview.model.job_rows import command_line, explanation, row_label
from omview.model.workflows import Folded, error_of
from omview.screens.job_details import CELLS
from omview.widgets.sheet import Sheet, ink_width

MOST_FAILED = 8


def draw_workflow(sheet: Sheet, width: int, workflow: Folded, view: ClusterView, *, is_open: bool) -> int:
    """Draw the details of a workflow at the left of a sheet; return the row below them."""
    row, failed = workflow.row, workflow.failed
    sheet.title(0, 0, width, f"Workflow {row.name}", [(f"{row.user}, home {node_name(view, row.home)}", "muted")])
    y = sheet.paragraph(0, 1, explanation(row), width, 2)
    if row.command:
        sheet.put(0, y, "command", "muted")
        y = sheet.paragraph(9, y, command_line(workflow.submitter or row), width - 9, 1 + (sheet.height > 12))
    counts = {state: getattr(row.queue, state) for state in CELLS}
    legend = [[CELLS[state], (f" {count} {state}", "text")] for state, count in counts.items() if count]
    sheet.fitting(0, y, width, legend, gap=2)
    keys = [(key_for("job.failure"), "accent b"), (" fold" if is_open else " steps", "muted")]
    if sum(ink_width(one) + 2 for one in legend) + ink_width(keys) <= width:
        sheet.right(width, y, keys)
    shown = failed[: min(MOST_FAILED, max(1, (sheet.height - y) // 3))]
    names = min(width // 2, max((fmt.cells(row_label(step)) for step in shown), default=0))
    for step in shown:
        y += 1
        sheet.ink(0, y, [("× ", "bad b"), (fmt.cut_middle(row_label(step), names), "text b")])
        why = error_of(step) or (step.queue.words if step.queue else "")
        sheet.put(names + 4, y, fmt.cut(why, width - names - 4), "text")
    return y + 1
