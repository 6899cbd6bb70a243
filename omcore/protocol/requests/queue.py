"""Requests about lists of tasks.  A single job is queued by `Run`, with `RunSpec.queue`."""

from __future__ import annotations

from typing import Annotated, ClassVar

import msgspec

from omcore.types import JobId, JobView, RunSpec, TaskState, TaskView
from omcore.types.queue import MOST_RESULT_WORDS, MOST_RETRIES, Count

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


class Waiting(msgspec.Struct, frozen=True):
    """Before `Attached`: the job is in the queue.  Cancelling the request takes it out."""

    text: str  # "" until it is known that it has to wait


class AskTasks(msgspec.Struct, frozen=True):
    """Send the next page of a list's tasks after number `after`, as one `Tasks`; it is empty at the end."""

    job: JobId
    after: Count = 0
    state: TaskState | None = None


class Tasks(msgspec.Struct, frozen=True):
    """One page of a list's tasks; empty after the last.  Answers `AskTasks`."""

    found: tuple[TaskView, ...]
    source: str = ""  # as in `SubmitList`


class AskTaskOutput(msgspec.Struct, frozen=True):
    """Answers a `JobOutput` with the next piece of what a task has printed."""

    job: JobId
    number: Count
    offsets: tuple[_Offset, _Offset, _Offset] = (0, 0, 0)
    last_bytes: int = 0  # begin at most this far before the end of each stream; 0: no limit


class Retry(msgspec.Struct, frozen=True):
    """Queue the failed and cancelled tasks of a list again; answers one `Text`."""

    job: JobId


class RetryTask(msgspec.Struct, frozen=True):
    """Queue one failed or cancelled task again; answers one `Text`."""

    job: JobId
    number: int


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
