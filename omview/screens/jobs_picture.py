"""The table of the Jobs screen."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from omcore.types import ClusterView, JobState, JobView, QueueView
from omview import format as fmt
from omview.model.cluster import job_sign, node_name
from omview.model.job_rows import (
    Reservation,
    command_line,
    has_failed,
    list_of,
    row_label,
    state_of,
    state_style,
    time_left,
)
from omview.model.workflows import error_of
from omview.widgets.bars import share_bar
from omview.widgets.sheet import Sheet, ink_width

Columns = dict[str, tuple[int, int]]
"""The first cell and the width of each column, by its title."""
Fold = Literal["", "folded", "unfolded", "inside"]
"""Whether a row is that of a workflow, or of one of its jobs."""
_FOLD_SIGNS = {"folded": "▸", "unfolded": "▾"}
FIGURES = ("cpu", "mem", "age")


def columns(width: int) -> Columns:
    """Return the columns that fit; the command takes what is left."""
    wide = width >= 110
    widths = {
        "name": 32 if width >= 160 else 22 if wide else 14,
        "user": 8 * (width >= 96),
        "state": 9,
        "node": 12 if wide else 8,
    }
    found, x = {}, 4
    for title, cells in (widths | {"cpu": 4, "mem": 4, "age": 9 * (width >= 76)}).items():
        if cells:
            found[title] = x, cells
            x += cells + 1
    return found | {"command": (x + 1, width - x - 2)}


def _cell(sheet: Sheet, y: int, plan: Columns, title: str, text: str, spec: str) -> None:
    if title in plan:
        x, width = plan[title]
        sheet.put(x, y, text.rjust(width) if title in FIGURES else fmt.cut_middle(text, width), spec)


def draw_counts(sheet: Sheet, y: int, counts: Sequence[tuple[str, int]], reserved: Sequence[Reservation]) -> None:
    """Draw how many jobs are in each state and how many cores are reserved, as far as that fits."""
    x = 2
    for state, count in counts:
        if x + len(f"{count} {state}") < sheet.width:
            bad = state in ("failed", "lost")
            x = (
                sheet.ink(x, y, [(str(count), "bad b" if bad else "text b"), (f" {state}", "bad" if bad else "muted")])
                + 2
            )
    cores = sum(one.cores for one in reserved)
    ink = [(str(cores), "text b"), (f" of {sum(one.of for one in reserved)} cores reserved", "muted")]
    if cores and x + ink_width(ink) <= sheet.width - 2:
        sheet.right(sheet.width - 2, y, ink)


def draw_head(sheet: Sheet, y: int, plan: Columns, order: str) -> None:
    """Draw the titles of the columns; the rows are in the `order` of one."""
    for title, (x, width) in plan.items():
        _cell(sheet, y, plan, title, title + "▾" * (title == order), "accent" if title == order else "faint")
        sheet.hit(x, y, width, 1, "order", title)


def draw_row(sheet: Sheet, y: int, plan: Columns, job: JobView, view: ClusterView, now: float, fold: Fold = "") -> None:
    """Draw one job, task, list or workflow."""
    state, ended, queue = state_of(job), job.state is JobState.ENDED, list_of(job)
    sign = ("×", "bad") if has_failed(job) else job_sign(None if ended or job.queue else job)
    sheet.put(2, y, *(("▾", "accent") if queue and not ended else sign))
    if fold in _FOLD_SIGNS:
        sheet.put(2, y, _FOLD_SIGNS[fold], "bad" if queue and queue.failed else "accent")
    name = "  " * (bool(job.task_of) + (fold == "inside")) + row_label(job)
    _cell(
        sheet, y, plan, "name", name, "muted" if ended and not has_failed(job) else "text" if job.task_of else "text b"
    )
    _cell(sheet, y, plan, "user", job.user, "muted")
    _cell(sheet, y, plan, "state", state, state_style(job))
    if queue is not None and job.batch and queue.total == 1:
        _cell(sheet, y, plan, "age", _end(job, now) or fmt.age(job.age_s), "muted")
        x, cells = plan["command"]
        sheet.put(x, y, fmt.cut(error_of(job) or command_line(job), cells), "bad" if error_of(job) else "muted")
        return
    if queue is not None:
        x, cells = plan["node"]
        _progress(
            sheet,
            (x, plan["command"][0] - x - 1 if sheet.width >= 120 else cells),
            y,
            sum(plan["command"]),
            queue,
            _end(job, now),
        )
        return
    if job.queue is None:
        away = job.node != job.home and not ended
        _cell(sheet, y, plan, "node", node_name(view, job.node), "guest" if away else "muted")
        is_over = ended or job.state is JobState.LOST
        if not is_over and not job.suspended:
            _cell(sheet, y, plan, "cpu", fmt.cpu(job.cpu_percent), "text")
            _cell(sheet, y, plan, "mem", fmt.mem(job.rss_bytes), "text")
        elif is_over and job.cpu_s is not None:  # its average and its peak
            _cell(sheet, y, plan, "cpu", fmt.cpu(100 * job.cpu_s / max(job.age_s, job.cpu_s / 1000, 0.001)), "muted")
            _cell(sheet, y, plan, "mem", fmt.mem(job.peak_bytes), "muted")
    _cell(sheet, y, plan, "age", _end(job, now) or fmt.age(job.age_s), "muted")
    _cell(sheet, y, plan, "command", command_line(job), "muted")


def _end(job: JobView, now: float) -> str:
    """Return when a job has ended, "at 04:33" or "on 27 Nov"; "" if it has not, or that is unknown."""
    if job.state not in (JobState.ENDED, JobState.LOST) or not job.ended_at:
        return ""
    return f"at {fmt.clock(job.ended_at, False)}" if now - job.ended_at < 20 * 3600 else f"on {fmt.day(job.ended_at)}"


def _progress(sheet: Sheet, bar: tuple[int, int], y: int, end: int, queue: QueueView, ended: str) -> None:
    share_bar(sheet, bar[0], y, bar[1], queue.ended / max(1, queue.total), "busy" if queue.failed else "accent")
    x, parts = sum(bar) + 1, queue.words.split(", ")
    left = list(filter(None, [f"ended {ended}" if ended else time_left(queue)]))
    while len(parts) > 1 and len(", ".join(parts + left)) > end - x:
        parts.pop()
    sheet.put(x, y, fmt.cut(", ".join(parts + left), end - x), "text" if queue.ended < queue.total else "muted")
