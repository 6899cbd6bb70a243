"""The busiest programs and jobs of the nodes at a past moment."""

from __future__ import annotations

from typing import TYPE_CHECKING

from omcore.types import JobView, PastProgram
from omview import format as fmt
from omview.model.cluster import job_label, job_sign, live_jobs, node_name
from omview.widgets.draw_context import DrawContext
from omview.widgets.programs import cpu_ink
from omview.widgets.sheet import Sheet

if TYPE_CHECKING:
    from omcore.protocol.requests import ThenSeen


def draw_busiest(
    sheet: Sheet, x: int, y: int, width: int, bottom: int, then: ThenSeen | None, look: DrawContext
) -> None:
    """Draw the busiest programs of a past moment with user, node and CPU, plus the current CPU of live jobs."""
    silent = [node_name(look.view, number) for number in then.silent] if then is not None else []
    head = f"no answer: {', '.join(silent)}" if silent else ""
    sheet.title(x, y, width, "Top programs then", [(fmt.cut(head, width // 2), "busy")] if head else [])
    if then is None:
        sheet.put(x, y + 1, "Asking the nodes …", "faint")
        return
    rows = [(one, node.node) for node in then.nodes for one in node.programs or ()]
    if not rows:
        kept = any(node.programs is not None for node in then.nodes)
        sheet.put(x, y + 1, "Nothing was busy." if kept else "No data for this time.", "faint")
    jobs = {job.id: job for job in live_jobs(look.view)}
    rows.sort(key=lambda row: -row[0].cpu_percent)
    for line, (one, node) in enumerate(rows[: bottom - y - 1], y + 1):
        _row(sheet, x, y=line, width=width, one=one, node=node, job=jobs.get(one.job) if one.job else None, look=look)


def _row(
    sheet: Sheet, x: int, y: int, width: int, one: PastProgram, node: int, job: JobView | None, look: DrawContext
) -> None:
    sign = job_sign(job) if job is not None else ("●", "own") if one.job else job_sign(None)
    sheet.put(x, y, *sign)
    end = x + width
    if one.job:
        now = [*cpu_ink(job.cpu_percent), (" now", "faint")] if job is not None else [("ended", "faint")]
        sheet.right(end, y, now)
    sheet.right(end - 10, y, cpu_ink(one.cpu_percent))
    sheet.put(end - 26, y, fmt.cut_middle(node_name(look.view, node), 10), "muted")
    sheet.put(end - 36, y, fmt.cut_middle(one.user, 8), "muted")
    sheet.put(x + 2, y, fmt.cut_middle(job_label(job) if job is not None else one.name, width - 40), "text")
