"""Says in words which jobs depend on their home for files.  Pure."""

from __future__ import annotations

from omcore.types import ClusterView, DrainView, JobState, JobView, MovePlan
from omview import format as fmt
from omview.model.cluster import node_name


def pausing_words(drain: DrainView, most: int) -> str:
    """Name up to `most` of the jobs that pause while a drained node is off."""
    count = len(drain.pausing)
    use, pause = ("uses", "pauses") if count == 1 else ("use", "pause")
    names = ", ".join(drain.pausing[:most]) + (f" and {count - most} more" if count > most else "")
    return f"{fmt.count(count, 'job')} {use} the files of {drain.name}, and {pause} while it is off: {names}."


def dependence(view: ClusterView, job: JobView, plan: MovePlan | None) -> str:
    """Say whether a job or the tasks of a list depend on their home for files, or would by `plan`; "" if unknown."""
    home = node_name(view, job.home)
    if job.queue is not None:
        count = sum(one.needs_home for one in view.jobs if one.task_of == job.id)
        use, pause = ("uses", "pauses") if count == 1 else ("use", "pause")
        return f"{count} of its running tasks {use} the files of {home}, and {pause} without it." * bool(count)
    if job.state is not JobState.RUNNING:
        return ""
    if job.needs_home:
        return f"It uses the files of {home}, and pauses while {home} is away."
    if job.node != job.home:
        return f"It does not depend on {home} for files."
    able = [target for target in plan.targets if target.ok] if plan else []
    if served := [node_name(view, target.node) for target in able if target.needs_home]:
        return f"On {fmt.some(served)} it would use the files of {home}, and pause while {home} is away."
    return f"On another node it would not depend on {home} for files." * bool(able)
