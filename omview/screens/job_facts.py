"""The facts about a job, each as a label and a text.  Pure."""

from __future__ import annotations

from omcore.language.ends import job_reason
from omcore.types import ClusterView, JobState, JobView
from omview import format as fmt
from omview.model.cluster import node_name
from omview.model.job_rows import command_line, list_of
from omview.model.use import needed, used
from omview.model.workflows import error_of, workflow_of


def facts(job: JobView, view: ClusterView) -> list[tuple[str, str]]:
    """Return all that applies to a job, the most wanted first."""
    queue = list_of(job)
    place = "" if job.queue else f"on {node_name(view, job.node)}"
    moves = fmt.count(job.moves, "move") if job.moves else ""
    found = (
        ("error", error_of(job)),
        ("comment", job.batch.comment if job.batch else ""),
        ("workflow", workflow.name if (workflow := workflow_of(job)) else ""),
        ("command", command_line(job)),
        ("directory", job.cwd),
        ("output", job.output),
        ("tasks", queue.words if queue else ""),
        ("request", request(job)),
        ("rules", "; ".join(job.wishes.words)),
        ("use", use(job)),
        ("each task", needed(job) if queue else ""),
        ("place", ", ".join(filter(None, (place, f"home {node_name(view, job.home)}", moves)))),
        ("started", f"{fmt.day(job.started_at)} at {fmt.clock(job.started_at)}" if job.started_at else ""),
        ("ended", ended(job)) if job.state is JobState.ENDED else ("age", fmt.age(job.age_s)),
        ("reason", "" if queue else job_reason(job)),
        ("user", job.user),
        ("id", job.id),
    )
    return [(label, text) for label, text in found if text]


def request(job: JobView) -> str:
    """Return what is reserved for a job, or for each task of a list."""
    asked = ", ".join(filter(None, (str(job.request) * bool(job.request), fmt.age(job.limit_s) * bool(job.limit_s))))
    return asked and asked + " for each task" * bool((queue := list_of(job)) and (queue.total > 1 or not job.batch))


def ended(job: JobView) -> str:
    """Return when a job has ended, and after how long."""
    return (
        f"{fmt.day(job.ended_at)} at {fmt.clock(job.ended_at)}, " * bool(job.ended_at) + f"after {fmt.age(job.age_s)}"
    )


def use(job: JobView) -> str:
    """Return what a job uses now, and has used so far."""
    runs = job.state is not JobState.ENDED
    parts = (
        f"{fmt.cpu(job.cpu_percent)} % of a core" if runs and job.cpu_percent is not None else "",
        f"{fmt.mem(job.rss_bytes)} of memory" if runs and job.rss_bytes else "",
        used(job.cpu_s, job.peak_bytes),
    )
    return ", ".join(filter(None, parts))
