"""The rows of the Jobs screen: their order, labels and filter fields.  Only the filters read the clock."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Collection, Iterable
from itertools import chain
from signal import SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM

import msgspec

from omcore.language.fields import PROCESSES, Seen, root_of
from omcore.language.query import Number, Vocabulary
from omcore.language.signals import ending, passed_on
from omcore.language.task_lines import as_typed
from omcore.types import ClusterView, JobState, JobView, NodeState, QueueView, TaskView
from omview import format as fmt
from omview.model.cluster import job_label
from omview.model.workflows import error_of, title, workflow_of

STATES = {
    "doubt": "busy b",
    "running": "text",
    "starting": "text",
    "moving": "move",
    "stalled": "busy",
    "frozen": "busy",
    "stopped": "busy",
    "suspended": "busy",
    "waiting": "muted",
    "lost": "bad",
    "failed": "bad",
    "killed": "muted",
    "cancelled": "muted",
    "saved": "muted",
    "ended": "muted",
}
"""The text style of each job state, in the order of the counts above the table."""
RECENT_S = 3 * 86400.0  # a failure on Friday evening is still news on Monday morning
_SENT = (SIGHUP, SIGINT, SIGQUIT, SIGKILL, SIGTERM)  # unlike SIGSEGV, these come from outside the program


class KnownTasks(msgspec.Struct, frozen=True):
    """Consecutive tasks of a list and its first failed ones, or why they cannot be read."""

    tasks: tuple[TaskView, ...] = ()
    failed: tuple[TaskView, ...] = ()
    trouble: str = ""

    def chosen(self, number: int) -> TaskView | None:
        """Return the task with this number; by default the first that runs, else that has failed, or the first."""
        same = (task for task in chain(self.tasks, self.failed) if task.number == number)
        running = (task for task in self.tasks if task.state == "running")
        return next(chain(same if number else (), running, self.failed, self.tasks), None)

    def beside(self, number: int, step: int) -> int:
        """Return the number of the known task that is `step` places from this one."""
        numbers = sorted({number, *(task.number for task in chain(self.tasks, self.failed))})
        return numbers[max(0, min(len(numbers) - 1, numbers.index(number) + step))]


class Reservation(msgspec.Struct, frozen=True):
    """How many of a node's cores the queue has reserved."""

    node: str
    cores: int
    of: int


def reserved_cores(view: ClusterView) -> list[Reservation]:
    """Return the reservations of the nodes that report them."""
    return [
        Reservation(node.name, node.gauges.reserved.cores, max(1, math.floor(node.sample.cores)))
        for node in view.nodes
        if node.gauges and node.gauges.reserved is not None and node.state is not NodeState.LOST
    ]


def first_shown(ended: int, total: int, room: int, step: int) -> int:
    """Return how many tasks to skip, in whole steps, so that `room` of them include those after the ended ones."""
    return max(0, min(ended // step - room // step // 2, math.ceil((total - room) / step))) * step


def row_label(job: JobView) -> str:
    """Return what a job is called in a table: a step of a workflow has its comment as its title."""
    return title(job) or job_label(job)


def command_line(job: JobView) -> str:
    """Return a job's command; for a task, the line of its list without the shell."""
    return (
        as_typed(job.command)[-1]
        if (job.task_of or job.batch) and job.command[-2:-1] == ("-c",)
        else " ".join(job.command)
    )


def state_of(job: JobView) -> str:
    """Return the word in the column `state`, which also tells how a job ended."""
    if job.state is not JobState.ENDED or not job.status:
        return job.state_word
    if job.end == "saved":
        return "saved"
    if job.end == "dropped":
        return "cancelled"
    if job.queue is None and (job.cancelled or -job.status in _SENT or job.lost_its_reader):
        return "killed"
    return "cancelled" if job.queue is not None and not (job.queue.failed or job.end) else "failed"


def list_of(job: JobView | None) -> QueueView | None:
    """Return the task counts if `job` is a list of tasks, else None."""
    return job.queue if job is not None and job.queue is not None and job.queue.is_list else None


def has_failed(job: JobView) -> bool:
    """Return whether a job has failed, is lost, or was killed as happens when memory runs out."""
    return state_of(job) in ("failed", "lost") or (job.status == -SIGKILL and not job.cancelled and not job.queue)


def state_style(job: JobView) -> str:
    """Return the text style of a job's state."""
    return "bad b" if has_failed(job) else STATES[state_of(job)]


def failure_key(job: JobView) -> str:
    """Return what stands for one failure of a job.  A list that is retried and fails again gets another."""
    return f"{job.id} {job.ended_at:.0f}"


def is_news(job: JobView, now: float, dismissed: Collection[str] = ()) -> bool:
    """Return whether a job has failed lately, and the user has not dismissed that."""
    is_recent = not job.ended_at or now - job.ended_at < RECENT_S
    return has_failed(job) and is_recent and failure_key(job) not in dismissed


def recent_failures(jobs: Iterable[JobView], now: float, dismissed: Collection[str] = ()) -> list[JobView]:
    """Return the lists and jobs that have failed lately, newest first, unless their name was used again."""
    own = (job for job in jobs if not (job.task_of or job.part_of))
    by_end = sorted(own, key=lambda job: job.ended_at if job.state is JobState.ENDED else math.inf)
    newest = {(job.user, job.name): job for job in by_end}.values()
    failed = [job for job in newest if job.state is JobState.ENDED and job.ended_at and is_news(job, now, dismissed)]
    return sorted(failed, key=lambda job: -job.ended_at)


def as_seen(job: JobView, names: dict[int, str]) -> Seen:
    """Convert a job to the `Seen` value that filters test."""
    return Seen(root_of(job), job, names.get(job.node, str(job.node)), names.get(job.home, str(job.home)))


def counts(view: ClusterView) -> list[tuple[str, int]]:
    """Count jobs by state.  An unfinished list counts as its waiting tasks; its running ones have rows."""
    found: Counter[str] = Counter()
    for job in view.jobs:
        if job.queue is not None and job.state is JobState.STARTING:
            found["waiting"] += job.queue.waiting
        else:
            found[state_of(job)] += 1
    return [(state, found[state]) for state in STATES if found[state]]


def status_words(status: int | None) -> str:
    """Format an exit code, or minus a signal number: "status 2", "SIGKILL"."""
    return "no status" if status is None else ending(status, "status ", "")


def time_left(queue: QueueView) -> str:
    """Format the estimated time until a list finishes: "12 min left"; "" if unknown, or if all tasks have ended."""
    return f"{fmt.age(queue.left_s)} left" if queue.left_s is not None and queue.ended < queue.total else ""


def is_sigkill(status: int | None) -> bool:
    """Return whether SIGKILL has ended a program, or the command of a shell."""
    return status in (-SIGKILL, 128 + SIGKILL)


def explanation(job: JobView) -> str:
    """Return in sentences why a job does not run, and its note."""
    state = ""
    if job.doubt is not None:
        state = job.doubt.text
    elif state_of(job) == "saved":
        return f"It was {job.note or 'saved'}."
    elif job.state is JobState.ENDED:
        exited = job.queue is None and job.status is not None and state_of(job) != "cancelled"
        state = f"it ended with {status_words(job.status)}" if exited else ""
        if exited and (name := passed_on(job.status or 0)):
            state += f", which is how a shell says that {name} has ended its command"
        if exited and is_sigkill(job.status) and not (job.cancelled or job.note):
            state += "; the kernel sends that signal when memory runs out, and so does kill -9"
    elif job.suspended:
        state = f"it is suspended {job.suspended}"
    elif job.frozen and not job.note:
        state = "it is frozen while its node is not lent"
    clauses = (text.rstrip(".") for text in dict.fromkeys((state, job.note)) if text and f"it is {text}" != state)
    # Only "it" gets a capital: a note may begin with the name of a node.
    return " ".join(f"I{text[1:]}." if text.startswith(("it ", "its ")) else f"{text}." for text in clauses)


def _in_batch(job: JobView | None, needle: str) -> bool:
    if job is None or job.batch is None:
        return False
    workflow = workflow_of(job)
    return needle in f"{job.batch.comment} {error_of(job)} {workflow.name if workflow else ''}".lower()


def _states(seen: Seen) -> tuple[str, ...]:
    if (job := seen.job) is None:
        return ()
    is_done = job.state is JobState.ENDED and job.status == 0
    return (
        state_of(job),
        job.state_word,
        *["failed"] * (has_failed(job) and job.state is JobState.ENDED),
        *["done"] * is_done,
    )


def _ago(moment: float | None) -> float | None:
    return max(0.0, time.time() - moment) if moment else None


def _ended_at(job: JobView | None) -> float | None:
    return job.ended_at if job and job.state in (JobState.ENDED, JobState.LOST) else None


JOBS: Vocabulary[Seen] = Vocabulary(
    numbers={
        **PROCESSES.numbers,
        "priority": Number(lambda seen: seen.job.wishes.priority if seen.job else None),
        "peak": Number(lambda seen: seen.job.peak_bytes if seen.job else None, "bytes"),
        "started": Number(lambda seen: _ago(seen.job.started_at if seen.job else None), "seconds"),
        "ended": Number(lambda seen: _ago(_ended_at(seen.job)), "seconds"),
    },
    texts={**PROCESSES.texts, "state": lambda seen: (*_states(seen), seen.proc.state)},
    flags={
        **PROCESSES.flags,
        "list": lambda seen: list_of(seen.job) is not None,
        "task": lambda seen: bool(seen.job and seen.job.task_of),
    },
    search=lambda seen, needle: (
        _in_batch(seen.job, needle)
        or any(state.startswith(needle) for state in _states(seen))
        or PROCESSES.search(seen, needle)
    ),
)
