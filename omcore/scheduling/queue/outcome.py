"""What the outcome of a job means for the task that it has run."""

from __future__ import annotations

from omcore.handoff.outcome import Kind
from omcore.types import TaskState
from omcore.types.batches import Reason
from omcore.types.leases import MOST_INTERRUPTIONS, SILENCE

FAILURES: tuple[Kind, ...] = ("failed", "out of time")
"""The outcomes that use up a retry."""
BATCH_REASONS: dict[Kind, Reason] = {"out of time": "time", "interrupted": "node"}


def task_state(kind: Kind, *, runs: int, failures: int, retries: int, may_rerun: bool) -> TaskState:
    """Return a task's state after a run.  `runs` includes that one, and `failures` does not."""
    if kind == "done" or kind == "cancelled":
        return kind
    if kind == "requeued":
        return "waiting"
    again = failures < retries if kind in FAILURES else kind == "interrupted" and runs - failures < MOST_INTERRUPTIONS
    return "waiting" if again and may_rerun else "failed"


def earlier_run(node: str, cause: str, lost_part: bool) -> str:
    """Return the note of a task that runs again because it was interrupted."""
    why = "the silence of that node" if cause == SILENCE else "a reboot or another failure"
    return f"an earlier run on {node} was interrupted by {'the loss of a part' if lost_part else why}"
