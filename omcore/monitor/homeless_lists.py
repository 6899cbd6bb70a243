"""The row of a list whose home is silent, as other nodes show it.  Pure."""

from __future__ import annotations

from collections.abc import Sequence

from omcore.types import JobState, JobView, Movable, QueueView, replace
from omcore.types.queue import STALLED


def list_of(tasks: Sequence[JobView]) -> JobView:
    """Return as much of a list as some of its tasks tell."""
    task = tasks[0]
    return JobView(
        id=task.task_of,
        name=task.name.rpartition(".")[0] or task.name,
        command=(),
        user=task.user,
        home=task.home,
        node=task.home,
        pid=0,
        state=JobState.STARTING,
        age_s=max(one.age_s for one in tasks),
        movable=Movable.NO,
        queue=QueueView(is_list=True, running=len(tasks), partial=True),
    )


def without_home(entry: JobView, home: str) -> JobView:
    """Mark a list or a queued job as stalled, because its home is silent."""
    assert entry.queue is not None
    queue = replace(entry.queue, left_s=None, stalled=entry.queue.running - entry.queue.suspended, silent=())
    note = f"its home {home} is not responding; it continues when the engine there runs again"
    if not entry.home:
        ways = f"To end its tasks: omview kill {entry.name}. To keep them: omview resolve {entry.name} takeover"
        note = f"its home is not in the cluster any more. {ways}"
    return replace(entry, stalled=True, note=note, note_about=STALLED, queue=queue)
