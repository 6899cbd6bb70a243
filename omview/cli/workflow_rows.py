"""Workflows in `omview jobs` and `why`: their fields of --json, and the lines about their failed steps."""

from __future__ import annotations

import shlex

from omcore.common.text import clean
from omcore.types import JobView
from omview import format as fmt
from omview.cli.find import SHORT_ID
from omview.json_text import Json
from omview.model.job_rows import row_label
from omview.model.workflows import Folded, error_of, workflow_of

MOST_FAILED, MOST_TOLD = 3, 10


def batch_fields(job: JobView) -> dict[str, Json]:
    """Return the fields of --json that only batch jobs have a value for."""
    workflow = workflow_of(job)
    return {
        "comment": job.batch.comment or None if job.batch else None,
        "error": error_of(job) or None,
        "workflow": {"id": workflow.id, "name": workflow.name, "job": workflow.job or None} if workflow else None,
    }


def story_of(workflow: Folded, *, below_job: bool = False) -> list[str]:
    """Return what `why` says about a workflow; with `below_job`, after the lines about the job that submits."""
    row, failed = workflow.row, workflow.failed
    name = shlex.quote(row.name)
    of_logs = row.id[:SHORT_ID] if workflow.submitter else name  # else the name would mean the job that submits
    head = "Its steps" if below_job else row.name
    lines = [
        f"{head}: {'; '.join(filter(None, (row.queue.words if row.queue else '', row.note)))}.",
        *(f"{row_label(step)}: {error_of(step) or 'some of its tasks have failed'}" for step in failed[:MOST_TOLD]),
        *[f"and {fmt.count(len(failed) - MOST_TOLD, 'other step')}"] * (len(failed) > MOST_TOLD),
        *[f"Their output: omview logs {of_logs}"] * bool(failed),
        f"All steps, with what they have used: omview jobs -a {name}",
    ]
    return [clean(line, 600) for line in lines]


def failure_lines(workflow: Folded) -> list[str]:
    """Return a line for each of the latest failed steps, and how to see more."""
    row, failed = workflow.row, workflow.failed
    if not failed:
        return [f"omview: {row.name} has failed. See: omview logs {row.name}"] if row.end else []
    lines = [
        clean(f"omview: {row_label(step)} has failed: {error_of(step) or 'some of its tasks'}", 400)
        for step in failed[:MOST_FAILED]
    ]
    more = f"and {fmt.count(rest, 'other step')}. " if (rest := len(failed) - MOST_FAILED) > 0 else ""
    steps = f"omview jobs {shlex.quote(row.name)}"
    return [*lines, clean(f"omview: {more}See: omview logs {shlex.quote(failed[0].id[:8])}; {steps}", 400)]
