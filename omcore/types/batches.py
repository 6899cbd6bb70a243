"""Batch jobs: lists that have a number, a label and a stored script, as the tools of batch systems expect them.

A single batch job is a list of one task, and an array has a task for each index.  As under Slurm, an array's last task
has the array's number, and the others have the numbers that follow it.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from omcore.types.ids import JobId
from omcore.types.queue import MOST_TASKS

SCRIPT = "/run/batch-script"
"""Where a job finds `RunSpec.script`, on whichever node it runs."""
LONGEST_SCRIPT = 128 << 10
LONGEST_LABEL = 1024
LONGEST_DETAILS = 32 << 10
MOST_NUMBERS = 100_000  # in one request

Number = Annotated[int, msgspec.Meta(ge=1, le=1 << 53)]
Numbers = Annotated[tuple[Number, ...], msgspec.Meta(max_length=MOST_NUMBERS)]
Index = Annotated[int, msgspec.Meta(ge=0, le=1 << 32)]
Indexes = Annotated[tuple[Index, ...], msgspec.Meta(max_length=MOST_TASKS)]

BatchState = Literal["waiting", "running", "suspended", "done", "failed", "cancelled"]
Reason = Literal["", "dependency", "time", "node"]


class BatchRow(msgspec.Struct, frozen=True):
    """A batch job, or one task of an array."""

    number: int
    index: int  # -1: the job is no array
    label: str
    state: BatchState
    # It waits for, or was cancelled by, a "dependency"; it has failed by its "time" limit, or has lost its "node".
    reason: Reason
    status: int | None  # as in `JobView`
    node: str  # where it runs, or has ended
    entry: JobId  # of its list
    task: int  # its number in that list
    job: JobId  # of its latest run, or ""
    runs: int  # how often it was started
    submitted: float  # seconds since 1970, as the next two; 0: not yet
    started: float
    ended: float
    ran_s: float
    limit_s: float  # 0: none
    cores: int
    mem_bytes: int
    own_number: int = 0  # of the task; in a job that is no array, the same as `number`
    cpu_s: float | None = None  # as in `JobView`, and so is the next
    peak_bytes: int | None = None
    more: int = 0  # the row also stands for so many further tasks in its state; see `AskBatches.folded`
    step: int = 1  # between their indexes
