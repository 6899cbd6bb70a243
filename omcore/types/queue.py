"""Jobs that wait for room, and lists of tasks."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from omcore.types.ids import JobId
from omcore.types.use import Needs

MOST_TASKS = 1_000_000
MOST_RETRIES = 100
MOST_AT_ONCE = 200  # tasks of a list in the foreground
MOST_RESULT_WORDS = 32  # in one question, so that the answer fits in a message
MOST_ASKED = 200  # jobs in one `AskAbout`
Hold = Annotated[float, msgspec.Meta(ge=0, le=2)]
"""For how many seconds an engine keeps its answer back, unless all jobs in question have ended."""
MOST_CORES = 1 << 16
LONGEST_COMMAND = (128 << 10) - 1
"""In bytes: the kernel's limit for one argument."""

STALLED = "stalled"
"""The word for work that waits for a silent node, for its home or for a disk, and the `note_about` of the reason."""
ITS_END = "end"
"""The `note_about` of a task whose note says why it has failed, since the program itself has not."""
UNUSABLE = "The queue in"
"""How the warning about a queue that cannot be read begins."""

TaskState = Literal["waiting", "running", "done", "failed", "cancelled"]
Count = Annotated[int, msgspec.Meta(ge=0, le=MOST_TASKS)]
SignalNumber = Annotated[int, msgspec.Meta(ge=1, le=64)]
Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e10)]
Whom = Literal["all", "first", "others"]
"""Who gets a signal: all processes of a job, only its first, or the others.

In a job with a script, the others are the steps of `srun`.  Elsewhere they are all outside of the first one's group.
"""
GpuType = Annotated[str, msgspec.Meta(max_length=64)]
"""See `omcore.language.gpu_types`."""

GRACE_S = 30.0
"""From SIGTERM to SIGKILL, for a job that the queue ends."""


class TimeLimit(msgspec.Struct, frozen=True):
    """How long a job may really run.  It then gets SIGTERM, and SIGKILL after `GRACE_S`."""

    seconds: Seconds
    warning: SignalNumber | None = None  # a further signal, `before_s` earlier
    before_s: Seconds = 0.0
    whom: Whom = "all"  # gets the warning


class OutputFiles(msgspec.Struct, frozen=True):
    """The files that a job's node opens as its standard output and error.  See `omcore.language.placeholders`."""

    out: str  # absolute, or relative to the job's directory
    err: str = ""  # "": the same
    append: bool = False  # else each run empties them first


class Resources(msgspec.Struct, frozen=True):
    """What a job asks for, or what a node has."""

    cores: Annotated[int, msgspec.Meta(ge=0, le=MOST_CORES)] = 0
    mem_bytes: Annotated[int, msgspec.Meta(ge=0, le=1 << 60)] = 0
    gpus: Annotated[int, msgspec.Meta(ge=0, le=MOST_CORES)] = 0

    def __add__(self, other: Resources) -> Resources:
        return Resources(self.cores + other.cores, self.mem_bytes + other.mem_bytes, self.gpus + other.gpus)

    def __sub__(self, other: Resources) -> Resources:
        """Subtract resources, clamping at zero, so that `request - free` is the shortfall."""
        return Resources(
            max(0, self.cores - other.cores), max(0, self.mem_bytes - other.mem_bytes), max(0, self.gpus - other.gpus)
        )

    def __bool__(self) -> bool:
        return bool(self.cores or self.mem_bytes or self.gpus)

    def __str__(self) -> str:
        """Format the resources, for example "2 cores, 1.5 GiB and 1 GPU"."""
        mib = -(-self.mem_bytes >> 20)
        words = [f"{self.cores} core{'s' * (self.cores > 1)}"] * bool(self.cores)
        words += [f"{round(mib / 1024, 1):,.12g} GiB" if mib >= 1024 else f"{mib} MiB"] * bool(mib)
        words += [f"{self.gpus} GPU{'s' * (self.gpus > 1)}"] * bool(self.gpus)
        return " and ".join(filter(None, (", ".join(words[:-1]), *words[-1:]))) or "nothing"

    def share_of(self, whole: Resources) -> float:
        """Return the largest fraction of `whole` that any one of these resources takes."""
        return max(
            self.cores / max(1, whole.cores), self.mem_bytes / max(1, whole.mem_bytes), self.gpus / max(1, whole.gpus)
        )


class NewRequest(msgspec.Struct, frozen=True):
    """What the tasks of a list ask for from now on; 0 leaves a value as it is."""

    cores: Annotated[int, msgspec.Meta(ge=0, le=MOST_CORES)] = 0
    mem_bytes: Annotated[int, msgspec.Meta(ge=0, le=1 << 60)] = 0
    time_s: Seconds = 0.0


class QueueView(msgspec.Struct, frozen=True):
    """The number of a list's tasks in each state.  A single job that has not started counts as one task."""

    is_list: bool
    waiting: Count = 0
    running: Count = 0
    done: Count = 0
    failed: Count = 0
    cancelled: Count = 0
    left_s: float | None = None  # at the pace so far
    submitted: float = 0.0  # seconds since 1970
    suspended: Count = 0  # of those that count as running
    held: bool = False  # no further task starts
    at_once: Count = 0  # 0: as many as there is room for
    max_fails: Count = 0
    stalled: Count = 0  # of those that count as running
    silent: tuple[int, ...] = ()  # the numbers of the nodes that those wait for
    partial: bool = False  # its home is silent, and only the tasks that other nodes hold are counted
    in_foreground: bool = False  # a command prints its output, and it is deleted at its end
    needs: Needs | None = None  # None: no task has ended that was measured

    @property
    def settings(self) -> tuple[str, ...]:
        """The list's own settings, as arguments of `omview job`."""
        at_once = "-j 0 (held)" if self.held else f"-j {self.at_once}" if self.at_once else ""
        return tuple(filter(None, (at_once, f"max-fails {self.max_fails}" if self.max_fails else "")))

    @property
    def ended(self) -> int:
        return self.done + self.failed + self.cancelled

    @property
    def total(self) -> int:
        return self.waiting + self.running + self.ended

    @property
    def words(self) -> str:
        """The task counts as text, for example "12/500 done, 2 failed, 6 running"."""
        if self.partial:
            return f"{self.running} task{'s' * (self.running != 1)} known"
        counts = {"failed": self.failed, "cancelled": self.cancelled}
        counts |= {"running": self.running - self.suspended - self.stalled, "suspended": self.suspended}
        counts[STALLED] = self.stalled
        counts["held"] = self.waiting * self.held
        others = (f"{count} {name}" for name, count in counts.items() if count)
        return ", ".join((f"{self.done}/{self.total} done", *others))


class TaskView(msgspec.Struct, frozen=True):
    """One command of a list, and its latest run."""

    number: int  # from 1
    command: str
    state: TaskState
    runs: int = 0  # how often it was started
    job: JobId = JobId("")  # "" for a short task whose job runs others too
    status: int | None = None  # as in `JobView`
    node: str = ""
    started: float = 0.0  # seconds since 1970
    took_s: float = 0.0
    note: str = ""
    note_about: str = ""  # as in `JobView`
    error: str = ""  # the last line of stderr, if it has failed
    cpu_s: float | None = None  # as in `JobView`, and so are the next two
    peak_bytes: int | None = None
    reason: str = ""

    @property
    def ended(self) -> float:
        """When its latest run has ended, in seconds since 1970; 0 if it waits, runs or has never run."""
        return self.started + self.took_s if self.runs and self.state not in ("waiting", "running") else 0.0
