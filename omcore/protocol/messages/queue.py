"""Between nodes: reserving room for jobs; see `omcore.scheduling.queue`."""

from __future__ import annotations

from typing import Annotated

import msgspec

from omcore.protocol.frames import MAX_TASK_OUTPUT, MOST_TASK_STATUS
from omcore.types import Actor, JobId, OutputFiles, Resources
from omcore.types.queue import MOST_RESULT_WORDS, MOST_TASKS, GpuType
from omcore.types.use import Reading

MOST_LASTS_S = 3600.0
TaskNumber = Annotated[int, msgspec.Meta(ge=0, le=MOST_TASKS)]


class Reserve(msgspec.Struct, frozen=True):
    """From a job's home: reserve resources for the job until it starts or arrives."""

    job: JobId
    request: Resources
    actor: Actor
    priority: Annotated[int, msgspec.Meta(ge=-9, le=9)] = 0
    ticket: int = 0  # under which it waits if there is no room; 0: it does not wait
    waited_s: Annotated[float, msgspec.Meta(ge=0, le=1e10)] = 0.0
    lasts_s: Annotated[float, msgspec.Meta(ge=0, le=MOST_LASTS_S)] = 0.0  # unless it is asked again
    holds: bool = False  # what becomes free is to be kept for it
    more: bool = False  # further jobs wait under this ticket
    life: int = 0  # another number after the home has restarted, and forgotten its requests
    gpu_type: GpuType = ""


class Reserved(msgspec.Struct, frozen=True):
    """Whether a node has reserved the resources that a job asked for.  Answers `Reserve`."""

    granted: bool
    why: str = ""  # the job has to wait, or else the next one will
    lack: float | None = None  # the share of the node that must become free by itself; None: it takes no such job


class Unreserve(msgspec.Struct, frozen=True):
    """From a home: cancel a job's reservation, or give up a place (`ticket`) in the node's queue.  No reply."""

    job: JobId = JobId("")
    ticket: int = 0


class RoomFree(msgspec.Struct, frozen=True):
    """Tells a home that its place (`ticket`) in the sender's queue for resources has come up.  No reply."""

    ticket: int


class MakeWay(msgspec.Struct, frozen=True):
    """From a job's runner to its home: move the job off this node.  Answered by `Nothing` when it has left."""

    job: JobId
    may_suspend: bool
    for_owner: bool = False  # of the machine; else for a waiting job
    receipt: bytes = b""  # see `omcore.runtime.receipts`


class TaskDone(msgspec.Struct, frozen=True):
    """From a job's runner to its home: a task has exited, and its pod could run another.  Not repeated."""

    job: JobId
    task: TaskNumber
    out: Annotated[bytes, msgspec.Meta(max_length=MAX_TASK_OUTPUT)]
    err: Annotated[bytes, msgspec.Meta(max_length=MAX_TASK_OUTPUT)]
    use: Reading | None = None
    status: Annotated[int, msgspec.Meta(ge=0, le=MOST_TASK_STATUS)] = 0


class NextTask(msgspec.Struct, frozen=True):
    """Answers the `TaskDone` of the task `after`: run `task` in the same pod, or with 0 end the job.  Not repeated."""

    job: JobId
    after: TaskNumber
    task: TaskNumber = 0
    name: str = ""
    command: tuple[str, ...] = ()  # empty: that of the first task
    programs: tuple[str, ...] = ()  # as in `RunSpec`
    variables: tuple[str, ...] = ()  # "KEY=value", where they differ from the first task's
    output: OutputFiles | None = None


class FindResults(msgspec.Struct, frozen=True):
    """Asks a home for the kept results of the queued jobs with these names or ids.  Answered by `Jobs`."""

    words: Annotated[tuple[str, ...], msgspec.Meta(max_length=MOST_RESULT_WORDS)]
