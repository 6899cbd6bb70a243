"""The table and the details of the Jobs screen."""

from __future__ import annotations

from collections.abc import Sequence

from omcore.types import ClusterView, JobState, JobView, QueueView, TaskView
from omview import format as fmt
from omview.model.cluster import job_label, job_sign, node_name
from omview.model.jobs import STATES, explanation, list_of, state_of, status_words, time_left
from omview.widgets.bars import share_bar
from omview.widgets.sheet import Ink, Sheet, ink_width

Columns = dict[str, tuple[int, int]]
"""The first cell and the width of each column, by its title."""
FIGURES = ("cpu", "mem", "age")


def columns(width: int) -> Columns:
    """Return the columns that fit; the command takes what is left."""
    wide = width >= 110
    widths = {"name": 22 if wide else 14, "user": 8 * (width >= 96), "state": 9, "node": 12 if wide else 8}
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


def draw_counts(sheet: Sheet, y: int, counts: Sequence[tuple[str, int]]) -> None:
    """Draw how many jobs are in each state, as far as that fits."""
    x = 2
    for state, count in counts:
        if x + len(f"{count} {state}") < sheet.width:
            x = sheet.ink(x, y, [(str(count), "text b"), (f" {state}", "muted")]) + 2


def draw_head(sheet: Sheet, y: int, plan: Columns) -> None:
    """Draw the titles of the columns."""
    for title in plan:
        _cell(sheet, y, plan, title, title, "faint")


def draw_row(sheet: Sheet, y: int, plan: Columns, job: JobView, view: ClusterView) -> None:
    """Draw one job, task or list."""
    state, ended, queue = state_of(job), job.state is JobState.ENDED, list_of(job)
    sign = ("×", "bad") if state == "failed" else job_sign(None if ended or job.queue else job)
    sheet.put(2, y, *(("▾", "accent") if queue and not ended else sign))
    name = "  " * bool(job.task_of) + job_label(job)
    _cell(sheet, y, plan, "name", name, "muted" if ended else "text" if job.task_of else "text b")
    _cell(sheet, y, plan, "user", job.user, "muted")
    _cell(sheet, y, plan, "state", state, STATES[state])
    if queue is not None:
        _progress(sheet, plan["node"], y, sum(plan["command"]), queue)
        return
    if job.queue is None:
        away = job.node != job.home and not ended
        _cell(sheet, y, plan, "node", node_name(view, job.node), "guest" if away else "muted")
        if not ended and not job.suspended:
            _cell(sheet, y, plan, "cpu", fmt.cpu(job.cpu_percent), "text")
            _cell(sheet, y, plan, "mem", fmt.mem(job.rss_bytes), "text")
    _cell(sheet, y, plan, "age", fmt.age(job.age_s), "muted")
    _cell(sheet, y, plan, "command", " ".join(job.command), "muted")


def _progress(sheet: Sheet, bar: tuple[int, int], y: int, end: int, queue: QueueView) -> None:
    share_bar(sheet, bar[0], y, bar[1], queue.ended / max(1, queue.total), "busy" if queue.failed else "accent")
    x, parts = sum(bar) + 1, queue.words.split(", ")
    left = [time_left(queue)] if time_left(queue) else []
    while len(parts) > 1 and len(", ".join(parts + left)) > end - x:
        parts.pop()
    sheet.put(x, y, fmt.cut(", ".join(parts + left), end - x), "text" if queue.ended < queue.total else "muted")


def draw_details(sheet: Sheet, job: JobView, view: ClusterView, failed: Sequence[TaskView] | str) -> None:
    """Fill a sheet with the details of a job.  `failed` is a list's first failed tasks, or why they are not known."""
    width, roomy, queue = sheet.width, sheet.height > 12, list_of(job)
    sheet.title(0, 0, width, job_label(job), [(f"{job.user}, home {node_name(view, job.home)}", "muted")])
    request = [f"{job.request}{' for each task' if queue else ''}"] if job.request else []
    lines: list[Ink] = [[(line, "text")] for line in fmt.wrap(explanation(job), width, 6 if roomy else 2)]
    for label, text in (
        ("tasks", queue.words + f", {queue.waiting} waiting" * bool(queue.waiting) if queue else ""),
        ("request" if request else "rules", "; ".join((*request, *job.wishes.words))),
        ("command", " ".join(job.command) if roomy or not failed else ""),
    ):
        for index, line in enumerate(fmt.wrap(text, width - 9, 4 if roomy else 1 if failed else 2)):
            lines.append([(f"{'' if index else label:<9}", "muted"), (line, "text")])
    if failed and roomy:
        lines += [[], [("First failed tasks", "text b")]]
    if isinstance(failed, str):
        lines += [[(line, "busy")] for line in fmt.wrap(failed, width, 2)]
    else:
        lines += [_task_line(task, len(str(failed[-1].number)), width) for task in failed]
    for y, ink in enumerate(lines, 1):
        sheet.ink(0, y, ink)


def _task_line(task: TaskView, digits: int, width: int) -> Ink:
    ink = [
        (f"task {task.number:<{digits}}  ", "text"),
        (f"{status_words(task.status):<10} ", "bad"),
        (f"{fmt.pad(fmt.cut_middle(task.node, 8), 8)} {fmt.age(task.took_s):>8}  ", "muted"),
    ]
    return [*ink, (fmt.cut_middle(task.note or task.command, width - ink_width(ink)), "muted")]
