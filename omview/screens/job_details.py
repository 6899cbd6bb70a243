"""The lower part of the Jobs screen: the selected job, its tasks and output, and the cores that are reserved."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from omcore.language.failures import by_cause, cause
from omcore.types import ClusterView, JobState, JobView, QueueView, TaskView
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import node_name
from omview.model.job_rows import (
    KnownTasks,
    command_line,
    explanation,
    first_shown,
    list_of,
    reserved_cores,
    row_label,
    status_words,
)
from omview.model.use import needed
from omview.model.workflows import error_of
from omview.screens.job_facts import ended, request, use
from omview.widgets.bars import share_bar
from omview.widgets.sheet import Ink, Sheet, ink_width

CELLS = {
    "done": ("■", "mem"),
    "failed": ("×", "bad b"),
    "cancelled": ("~", "busy"),
    "running": ("►", "move b"),
    "waiting": ("·", "faint"),
}


def draw_details(
    sheet: Sheet, width: int, job: JobView, view: ClusterView, known: KnownTasks, chosen: TaskView | None
) -> int:
    """Draw the details of a job at the left of a sheet; return the row below them."""
    roomy, queue = sheet.height > 12, list_of(job)
    sheet.title(0, 0, width, row_label(job), [(f"{job.user}, home {node_name(view, job.home)}", "muted")])
    y = sheet.paragraph(0, 1, explanation(job), width, 4 if roomy else 2)
    needs = needed(job) if roomy or job.state is JobState.ENDED else ""
    asked = "" if needs else request(job)
    is_single = bool(job.batch and queue and queue.total == 1)  # a batch job that is no array
    for label, text in (
        ("error", error_of(job)),
        ("request" if asked else "rules", "; ".join(filter(None, (asked, *job.wishes.words)))),
        ("command", command_line(job) if roomy or is_single or not queue else ""),
        ("output", job.output * roomy),
        ("ended", ended(job) if job.state is JobState.ENDED else ""),
        ("use", (needs or use(job)) if roomy or job.state is JobState.ENDED else ""),
    ):
        if text:
            sheet.put(0, y, label, "muted")
            y = sheet.paragraph(9, y, text, width - 9, 4 if roomy else 2)
    if queue is None:
        return y
    if is_single:
        return sheet.paragraph(0, y, known.trouble or (chosen.note if chosen else ""), width, 2, "busy")
    y += roomy
    counts = {state: getattr(queue, state) for state in CELLS}
    legend = [[CELLS[state], (f" {count} {state}", "text")] for state, count in counts.items() if count]
    sheet.fitting(0, y, width, legend, gap=2)
    keys = [("← →", "accent b"), (" task  ", "muted"), (key_for("job.output"), "accent b"), (" output", "muted")]
    if chosen and sum(ink_width(one) + 2 for one in legend) + ink_width(keys) <= width:
        sheet.right(width, y, keys)
    y = sheet.paragraph(0, y + 1, known.trouble, width, 2, "busy")
    if chosen is None:
        return y
    causes = by_cause(known.failed)
    below = 1 + (roomy + 1 + min(3 if roomy else 2, len(causes)) if causes else 0)
    if known.tasks:
        y = _grid(
            sheet, y, width, rows=max(1, sheet.height - y - below), tasks=known.tasks, queue=queue, chosen=chosen.number
        )
    sheet.ink(0, y, _task_line(chosen, width))
    return _failures(sheet, y + 1 + roomy, width, causes, queue, chosen) if causes else y + 1


def _grid(sheet: Sheet, y: int, width: int, rows: int, tasks: Sequence[TaskView], queue: QueueView, chosen: int) -> int:
    """Draw a cell for each task; if not all fit, for those around the chosen one.  Return the row below."""
    left = len(str(queue.total)) + 2
    step = 2 if (width - left) // 20 * 10 * rows >= len(tasks) else 1
    across = (width - left) // (10 * step) * 10
    middle = chosen if tasks[0].number <= chosen <= tasks[-1].number else queue.ended + 1
    first = first_shown(middle - tasks[0].number, len(tasks), across * rows, across)
    for start in range(first, len(tasks), across)[:rows]:
        sheet.right(left - 2, y, [(str(tasks[start].number), "faint")])
        for column, task in enumerate(tasks[start : start + across]):
            sheet.put(left + column * step, y, *CELLS[task.state])
            if task.number == chosen:
                sheet.fill(left + column * step, y, 1, 1, "accent")
                sheet.put(left + column * step, y, CELLS[task.state][0], "bg b")
        y += 1
    return y


def _failures(
    sheet: Sheet, y: int, width: int, causes: Sequence[tuple[str, list[TaskView]]], queue: QueueView, chosen: TaskView
) -> int:
    """Draw the failures by node, and a line for each cause, scrolled to that of the chosen task."""
    failed = [task for _, some in causes for task in some]
    nodes = Counter(task.node or "no node" for task in failed).most_common()
    x = sheet.put(0, y, f"First {len(failed)} failures" if len(failed) < queue.failed else "Failures", "text b") + 2
    sheet.fitting(x, y, width, [[(str(count), "bad b"), (f" on {node}", "text")] for node, count in nodes], gap=2)
    room, digits = max(0, sheet.height - y - 1), len(str(len(causes[0][1])))
    at = next(
        (index for index, (text, _) in enumerate(causes) if chosen.state == "failed" and text == cause(chosen)), -1
    )
    for index, (text, some) in list(enumerate(causes))[max(0, at - room + 1) :][:room]:
        y += 1
        x = sheet.put(0, y, f"{len(some):>{digits}} × ", "bad b")
        x = sheet.put(x, y, fmt.cut(text, width - x), "text b" if index == at else "text") + 2
        numbers = f"task{'s' * (len(some) > 1)} {', '.join(str(task.number) for task in some[:20])}"
        if width - x >= 12:
            sheet.put(x, y, fmt.cut(numbers, width - x), "faint")
    return y + 1


def draw_reserved(sheet: Sheet, x: int, view: ClusterView) -> int:
    """Draw how many cores are reserved on each node, or on the fullest; return the row for the next section."""
    nodes, most, width = reserved_cores(view), sheet.height // 3, sheet.width - x
    if not nodes:
        return 0
    some = f"the fullest {most} of {len(nodes)} nodes"
    sheet.title(x, 0, width, "Reserved cores", [(some, "muted")] if len(nodes) > most else [])
    if len(nodes) > most:
        nodes = sorted(nodes, key=lambda one: -one.cores / one.of)[:most]
    for y, one in enumerate(nodes, 1):
        sheet.put(x, y, fmt.cut_middle(one.node, 12), "text")
        share_bar(sheet, x + 13, y, width - 24, one.cores / one.of, "busy" if one.cores > one.of else "own")
        sheet.right(sheet.width, y, [(str(one.cores), "text b"), (f" of {one.of}", "muted")])
    return len(nodes) + 2


def draw_output(sheet: Sheet, x: int, y: int, name: str, lines: Sequence[str]) -> None:
    """Fill the rest of a sheet with the last lines that a job has printed."""
    sheet.title(x, y, sheet.width - x, f"Output of {name}")
    for row, line in enumerate(lines[-(sheet.height - y - 1) :], y + 1):
        sheet.put(x, row, fmt.cut(line, sheet.width - x), "muted")


def _task_line(task: TaskView, width: int) -> Ink:
    state = (status_words(task.status), "bad") if task.state == "failed" else (task.state, "text")
    ink = [(f"task {task.number}  ", "accent b"), state, ("  ", "text")]
    if task.runs:
        ink.append((f"{fmt.cut_middle(task.node, 12)}  {fmt.age(task.took_s)}  ", "muted"))
    if task.cpu_s is not None and task.state != "running":
        ink.append((f"cpu {fmt.gain(task.cpu_s)}  {fmt.mem(task.peak_bytes)}  ", "muted"))
    return [*ink, (fmt.cut_middle(task.note or task.command, width - ink_width(ink)), "muted")]
