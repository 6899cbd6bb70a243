"""Says in words how work has ended."""

from __future__ import annotations

from omcore.language.signals import passed_on, signal_name
from omcore.types import JobState, JobView, TaskView


def status_words(status: int) -> str:
    """Return what an exit status means, such as "ended by SIGTERM"."""
    if status < 0:
        return f"ended by {signal_name(-status)}"
    if name := passed_on(status):
        return f"ended with status {status} (128 + {name})"
    return f"ended with status {status}" if status else "ended well"


def task_reason(task: TaskView) -> str:
    """Return how and why a task's latest run has ended; "" if it waits or runs."""
    if task.state in ("waiting", "running"):
        return ""
    if task.state == "cancelled" and not task.runs:
        return "it was cancelled while it waited"
    how = "" if task.status is None else status_words(task.status)
    return ": ".join(filter(None, (how, task.note))) or task.state


def job_reason(job: JobView) -> str:
    """Return how and why a job or list has ended, also if its view has only a status; "" if it has not."""
    if job.reason or job.state not in (JobState.ENDED, JobState.LOST):
        return job.reason
    if job.batch and job.batch.error:
        return job.batch.error
    how = job.queue.words if job.queue and job.queue.is_list else "" if job.status is None else status_words(job.status)
    return ": ".join(filter(None, (how, job.note))) or job.state.value
