"""Requests about lists of tasks.  A single job is queued by `Run`, with `RunSpec.queue`."""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal

import msgspec

from omcore.types import JobId, JobOutput, JobView, RunSpec, TaskState, TaskView
from omcore.types.batches import LONGEST_LABEL, BatchRow, Index, Indexes, Number, Numbers
from omcore.types.queue import (
    MOST_ASKED,
    MOST_AT_ONCE,
    MOST_CORES,
    MOST_RESULT_WORDS,
    MOST_RETRIES,
    Count,
    GpuType,
    Hold,
    NewRequest,
    SignalNumber,
    Whom,
)

_Offset = Annotated[int, msgspec.Meta(ge=0, le=1 << 60)]


class SubmitList(msgspec.Struct, frozen=True):
    """Queue shell commands, each of which runs as `spec` says.  `spec.command` is only shown.

    The engine asks for each `Piece` with a `Text`.  A piece is commands in UTF-8 with NUL between them, and an empty
    one is the last.  `Attached` says that all are on the disk.
    """

    names_files: ClassVar[bool] = True
    spec: RunSpec
    retries: Annotated[int, msgspec.Meta(ge=0, le=MOST_RETRIES)] = 0
    at_once: Count = 0  # 0: as many as there is room for
    shell: tuple[str, ...] = ()  # with its options; (): /bin/sh
    max_fails: Count = 0  # the waiting tasks are cancelled when this many have failed; 0: never
    source: str = ""  # the file that has the commands
    foreground: bool = False  # it runs only during `FollowList`, and reserves cores only with `spec.queue`


class FollowList(msgspec.Struct, frozen=True):
    """Run a list in the foreground.  Answers `TaskRuns`, `TaskOutput`, `TaskEnded` and `ListState`.

    The caller may send `SendSignal`, which cancels the list, and must send `TaskRead`.
    """

    job: JobId
    unsettled: Annotated[tuple[Count, ...], msgspec.Meta(max_length=100 * MOST_AT_ONCE)] = ()
    """The tasks whose `TaskEnded` may have been lost with an earlier connection."""


class TaskRuns(msgspec.Struct, frozen=True):
    """A task runs as this job.  The caller attaches to it, and sends `TaskRead` after its `JobEnded`."""

    number: Count
    job: JobId


class TaskOutput(msgspec.Struct, frozen=True):
    """All output of a short task.  The caller prints it, and sends `TaskRead`.  `TaskRuns` may still follow."""

    number: Count
    job: JobId
    out: bytes
    err: bytes


class TaskRead(msgspec.Struct, frozen=True):
    """The caller has printed all output of this task's run.  With 0 it is done with the list."""

    number: Count


class TaskEnded(msgspec.Struct, frozen=True):
    """The result of a task's run is stored.  Its `node` is empty if it has not started."""

    task: TaskView


class ListState(msgspec.Struct, frozen=True):
    """How a list in the foreground stands.  No `TaskEnded` follows once it has `ended`."""

    running: Count
    ended: bool
    note: str  # why nothing runs, or the remarks on an ended list


class Waiting(msgspec.Struct, frozen=True):
    """Before `Attached`: the job is in the queue.  Cancelling the request takes it out."""

    text: str  # "" until it is known that it has to wait


class AskTasks(msgspec.Struct, frozen=True):
    """Send the next page of a list's tasks after number `after`, as one `Tasks`; it is empty at the end."""

    job: JobId
    after: Count = 0
    state: TaskState | None = None
    with_output: bool = False


class Tasks(msgspec.Struct, frozen=True):
    """One page of a list's tasks; empty after the last.  Answers `AskTasks`."""

    names_files: ClassVar[bool] = True
    found: tuple[TaskView, ...]
    source: str = ""  # as in `SubmitList`
    outputs: dict[int, JobOutput] = {}  # if asked for, by number: all that a task has printed, unless that is much


class AskTaskOutput(msgspec.Struct, frozen=True):
    """Answers a `JobOutput` with the next piece of what a task has printed."""

    job: JobId
    number: Count
    offsets: tuple[_Offset, _Offset, _Offset] = (0, 0, 0)
    last_bytes: int = 0  # begin at most this far before the end of each stream; 0: no limit


class Retry(msgspec.Struct, frozen=True):
    """Queue the failed and cancelled tasks of a list again; answers one `Text`."""

    job: JobId
    ask: NewRequest | None = None


class RetryTask(msgspec.Struct, frozen=True):
    """Queue one failed or cancelled task again; answers one `Text`."""

    job: JobId
    number: int
    ask: NewRequest | None = None


class CancelTask(msgspec.Struct, frozen=True):
    """Cancel one task, and send it a signal if it runs."""

    job: JobId
    number: int
    signum: int


class CorrectTasks(msgspec.Struct, frozen=True):
    """Replace the commands of these tasks, unless they run or are done.  Only the list's home takes this request."""

    job: JobId
    commands: dict[int, str]


class AskResults(msgspec.Struct, frozen=True):
    """Send, in several `Results`, the ended queued jobs with these names or ids; without words, all of this home."""

    words: Annotated[tuple[str, ...], msgspec.Meta(max_length=MOST_RESULT_WORDS)] = ()


class Results(msgspec.Struct, frozen=True):
    """Ended jobs that have left the cluster view.  Answers `AskResults`."""

    found: tuple[JobView, ...]


class SubmitBatch(msgspec.Struct, frozen=True):
    """Queue `spec.command` as a batch job, or once for each index.  `Submitted` says that it is on the disk."""

    names_files: ClassVar[bool] = True
    spec: RunSpec
    label: Annotated[str, msgspec.Meta(max_length=LONGEST_LABEL)] = ""  # any text
    indexes: Indexes = ()
    at_once: Count = 0  # 0: as many as there is room for
    variables: tuple[str, ...] = ()  # "KEY=value", added to `spec.env` for each run; values may have placeholders
    after_ok: Numbers = ()  # it waits until these have succeeded, and is cancelled if one fails
    after_any: Numbers = ()  # it waits until these have ended
    rerun: bool = True  # it is queued again if its node is lost; else it then fails
    whole_node: bool = False  # it reserves all cores of whichever node has those of `spec.queue`
    cores_per_task: Annotated[int, msgspec.Meta(ge=1, le=MOST_CORES)] = 1  # for the placeholder %T
    gpu_type: GpuType = ""
    wants_mail: bool = False  # the remark then says if nothing will tell of its end
    details: dict[str, str] = {}  # for `AskBatches`, and "comment" as its title; up to `LONGEST_DETAILS` bytes
    shown: tuple[str, ...] = ()  # the command as its user knows it; (): that of `spec`
    mails_success: bool = False  # a step of a workflow is otherwise told of only if it fails


class Submitted(msgspec.Struct, frozen=True):
    """Answers `SubmitBatch`."""

    number: int
    job: JobId  # of its list
    name: str
    remark: str = ""  # which nodes cannot take it


class AskBatches(msgspec.Struct, frozen=True):
    """Send, in several `Batches`, the caller's batch jobs at this home that meet all conditions."""

    numbers: Numbers = ()  # (): any.  Unknown ones are left out.  That of a task selects this task.
    labels: Annotated[tuple[str, ...], msgspec.Meta(max_length=1000)] = ()  # (): any
    unended: bool = False
    since: float = 0.0  # leaves out the jobs that had ended by then, in seconds since 1970
    indexes: Annotated[tuple[Index, ...], msgspec.Meta(max_length=10_000)] = ()  # only these tasks of arrays; (): all
    details: bool = False
    folded: Annotated[tuple[TaskState, ...], msgspec.Meta(max_length=5)] = ()
    """In these states, successive tasks of an array come as one row.  Not with `indexes`."""
    hold_s: Hold = 0.0  # for the jobs with these `numbers`


class Batches(msgspec.Struct, frozen=True):
    """Batch jobs by number, and the tasks of an array in the order of their submission.  Answers `AskBatches`."""

    rows: tuple[BatchRow, ...]
    details: dict[int, dict[str, str]] = {}  # by number, if asked for; they follow all rows


class SteerBatch(msgspec.Struct, frozen=True):
    """Act on one of the caller's batch jobs at this home, or on one task of an array.

    "cancel" and "requeue" send SIGTERM to what runs, and SIGKILL after `GRACE_S`.  "signal" only sends `signum`.
    """

    number: Number  # of a job, or of a task
    action: Literal["cancel", "requeue", "signal"]
    index: Index | None = None  # None: all
    signum: SignalNumber = 15
    whom: Whom = "all"


class AskAbout(msgspec.Struct, frozen=True):
    """Send one `ClusterView` that has, of all jobs, only those of this home with these names or whole ids.

    With `hold_s`, the words are ids, and their jobs may have any home.
    """

    words: Annotated[tuple[str, ...], msgspec.Meta(max_length=MOST_ASKED)]
    hold_s: Hold = 0.0


class AskWaiting(msgspec.Struct, frozen=True):
    """Send, in several `Results`, the waiting jobs of this home that a `ClusterView` counts as `unlisted`."""
