"""The lines of screen 1 that say how far each list of tasks and each workflow is."""

from __future__ import annotations

from collections.abc import Sequence

from omcore.types import JobState, JobView, QueueView
from omcore.types.queue import STALLED
from omview import format as fmt
from omview.commands import key_for
from omview.model.cluster import job_label
from omview.model.job_rows import list_of, recent_failures, time_left
from omview.model.workflows import folded, workflows
from omview.widgets.bars import share_bar
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Ink, Sheet


def list_lines(sheet: Sheet, y: int, most: int, look: DrawContext) -> int:
    """Draw up to `most` lists that are unfinished or have failed lately; return the number of rows."""
    jobs = () if look.past else look.view.jobs
    lists = [job for job in folded(jobs, workflows(jobs).values()) if list_of(job)]
    unfinished = [job for job in lists if job.state is not JobState.ENDED]
    lists = [*sorted(unfinished, key=lambda job: -job.age_s), *recent_failures(lists, look.now, look.dismissed)]
    if not lists:
        return 0
    shown, x = lists[:most], 2 if sheet.width >= 100 else 1
    names = min(20 if sheet.width >= 100 else 12, max(fmt.cells(job_label(job)) for job in shown))
    end = sheet.width - x
    if len(lists) > most:
        more = [(f"{len(lists) - most} more on ", "muted"), (key_for("go.jobs"), "accent b")]
        end = sheet.right(end, y + most - 1, more) - 2
    bar = max(6, min(40, sheet.width // 4 - 10))
    for row, job in enumerate(shown, y):
        assert job.queue is not None
        queue, at = job.queue, x + names + 2
        sheet.put(x, row, fmt.cut_middle(job_label(job), names), "text b")
        share_bar(sheet, at, row, bar, queue.ended / max(1, queue.total), "busy" if queue.failed else "accent")
        sheet.fitting(at + bar + 2, row, end, _counts(job, queue, look), gap=2)
    sheet.hit(0, y, sheet.width, len(shown), "key", key_for("go.jobs"))
    return len(shown)


def _counts(job: JobView, queue: QueueView, look: DrawContext) -> list[Ink]:
    """Return what there is to say about a list, the most useful first."""
    ended = job.state is JobState.ENDED and job.ended_at
    when = f"ended {fmt.age(max(0.0, look.now - job.ended_at))} ago" if ended else time_left(queue)
    others: Sequence[tuple[int, str]] = (
        (queue.running - queue.suspended - queue.stalled, "running"),
        (queue.suspended, "suspended"),
        (queue.waiting, "held" if queue.held else "waiting"),
        (queue.cancelled, "cancelled"),
    )
    parts: list[Ink] = [[(f"{queue.done}/{queue.total}", "text b"), (" done", "muted")]]
    if queue.failed:
        parts.append([(f"× {queue.failed} failed", "bad b")])
    if queue.stalled:
        parts.append([(f"! {queue.stalled} {STALLED}", "busy b")])
    if when:
        parts.append([(when, "text")])
    return parts + [[(str(count), "text"), (f" {word}", "muted")] for count, word in others if count]
