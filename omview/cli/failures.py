"""The lines in which `tasks`, `why` and `logs` say why tasks have failed."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.language.ends import job_reason
from omcore.language.failures import TAIL_BYTES, by_cause, cause, last_error
from omcore.language.signals import ending
from omcore.types import ClusterView, JobView, TaskView
from omview import format as fmt
from omview.cli.find import SHORT_ID, node_name
from omview.model.job_rows import is_sigkill
from omview.model.use import asked, needed, used
from omview.model.workflows import error_of

MOST_CAUSES = 10
MOST_READ = 5000  # failed tasks that `why` counts
SIGKILL_MEANS = "The kernel sends SIGKILL (status 137 in a shell) when memory runs out, and so does kill -9."


def counted(tasks: Sequence[TaskView]) -> list[str]:
    """Return a line for each of the most frequent causes: "7 × ValueError: matrix is singular"."""
    groups = by_cause(tasks)
    digits = len(str(len(groups[0][1]))) if groups else 0
    lines = [clean(f"{len(some):>{digits}} × {text}", 400) for text, some in groups[:MOST_CAUSES]]
    rest = len(groups) - MOST_CAUSES
    return [*lines, f"and {fmt.count(rest, 'other error')}"] if rest > 0 else lines


def outcome(task: TaskView) -> str:
    """Return how a task's latest run went: "failed with exit status 1 on ash after 3.4 s"."""
    if task.state in ("waiting", "running") or not task.runs:
        return {"waiting": "is waiting", "running": "is running"}.get(task.state, "was cancelled before it started")
    how = {"done": "succeeded", "cancelled": "was cancelled"}.get(task.state, "failed")
    status = f" with {ending(task.status, 'exit status ', '')}" if task.state == "failed" and task.status else ""
    return f"{how}{status} on {task.node or 'no node'} after {fmt.age(task.took_s)}"


def _use(cpu_s: float | None, peak_bytes: int | None) -> list[str]:
    return [f"It has used {words}."] if (words := used(cpu_s, peak_bytes)) else []


async def end_of(client: Client, view: ClusterView, job: JobView) -> list[str]:
    """Return what `why` says about a single job that has ended or is lost."""
    when = f" at {fmt.clock(job.ended_at)} on {fmt.day(job.ended_at)}" * bool(job.ended_at)
    reason, error = job_reason(job), ""
    if job.status != 0:
        with contextlib.suppress(OmError):  # another user's job, or its home is off
            _, err, tty = (await client.output(job.id, last_bytes=TAIL_BYTES)).streams
            error = last_error(err[1] or tty[1])
    lines = [
        f"{job.name}: {reason.rstrip('.')}.",
        *([f"{job.note.rstrip('.')}."] if job.note not in reason else []),
        *[SIGKILL_MEANS] * (is_sigkill(job.status) and not (job.cancelled or job.note)),
        *([f"Its last error: {error}"] if error else []),
        f"It ran on {node_name(view, job.node)}, and ended{when}, after {fmt.age(job.age_s)}.",
        *_use(job.cpu_s, job.peak_bytes),
        *([f"Its output: omview logs {job.name}"] if job.status != 0 else []),
    ]
    return [clean(line, 1000) for line in lines]


async def story(client: Client, job: JobView, number: int | None) -> list[str]:
    """Return what `why` says about one task of a list, or about its failures."""
    if number is not None:
        await client.task_output(job.id, number, last_bytes=1)  # refuses a number that the list does not have
        async for task in client.tasks(job.id, after=number - 1):
            reasons = dict.fromkeys((cause(task) * bool(task.error), task.note))
            lines = [
                f"{job.name}.{number} {outcome(task)}.",
                *filter(None, reasons),
                *[SIGKILL_MEANS] * _was_killed(task),
                *_use(task.cpu_s, task.peak_bytes),
                *([f"It asked for {words}."] if task.runs and (words := asked(job)) else []),
            ]
            return [clean(line, 600) for line in lines] + [f"Its output: omview logs {job.name}.{number}"] * bool(
                task.runs
            )
    failed = []
    async for task in client.tasks(job.id, "failed"):
        failed.append(task)
        if len(failed) == MOST_READ:
            break
    first = [f"Of the first {MOST_READ:,} failures:"] * (len(failed) == MOST_READ)
    killed = [SIGKILL_MEANS] * any(map(_was_killed, failed))
    return [*first, *counted(failed), *killed, f"Their output: omview logs {job.name} --failed"] if failed else []


def _was_killed(task: TaskView) -> bool:
    return task.state == "failed" and is_sigkill(task.status) and not task.note


async def end_of_batch_job(client: Client, job: JobView) -> list[str]:
    """Return what `why` says about a batch job that has failed and is no array, below its error."""
    lines = []
    with contextlib.suppress(OmError):  # another user's job, its home is off, or only its result is left
        async for task in client.tasks(job.id):
            note = [task.note] * (task.note not in error_of(job))
            lines += [f"It {outcome(task)}.", *note, *[SIGKILL_MEANS] * _was_killed(task)]
    lines += [f"It {words}."] if (words := needed(job)) else []
    return [clean(line, 600) for line in (*lines, f"Its output: omview logs {job.id[:SHORT_ID]}")]
