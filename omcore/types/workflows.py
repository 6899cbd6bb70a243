"""Workflows: the batch jobs that one job or one program has submitted.  Those jobs are its steps."""

from __future__ import annotations

import re
from typing import Annotated

import msgspec

from omcore.types.ids import JobId
from omcore.types.queue import QueueView

TITLE_CHARS = 100
Text = Annotated[str, msgspec.Meta(max_length=400)]
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Workflow(msgspec.Struct, frozen=True):
    """A workflow as its home counts it.  Each step reports it, since a view of the cluster lacks the oldest steps."""

    id: Text
    name: Text
    job: JobId  # that has submitted the steps; "": a program outside of omview
    runs: bool  # that job or program does, so more steps may come
    steps: int
    tasks: QueueView  # of all steps; an array has several

    @property
    def is_one_job(self) -> bool:
        """Whether a program has only submitted a single job so far, as `ssh HOST 'cd work; sbatch job'` does."""
        return self.steps == 1 and not self.job


class BatchView(msgspec.Struct, frozen=True):
    """What a batch job has beyond other lists."""

    comment: Text = ""
    error: Text = ""  # why it has failed, if it has only one task
    wants_mail: bool = False  # it has asked to be told of a success too
    workflow: Workflow | None = None

    def title(self, name: str) -> str:
        """Return the comment if it says more than the job's name: of a step, and where the name is a UUID."""
        is_step = self.workflow is not None and not self.workflow.is_one_job
        return self.comment if is_step or _UUID.match(name) else ""
