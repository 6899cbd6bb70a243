"""Adds to a list's row what it waits for: silent nodes, restarts from checkpoints, or its home's disk."""

from __future__ import annotations

from collections.abc import Collection

from omcore.common import file_server
from omcore.common.text import clean
from omcore.jobs.home.home_job import HomeJob
from omcore.types import JobView, replace
from omcore.types.queue import STALLED

NAMED = 4


def with_stalls(view: JobView, tasks: Collection[HomeJob], disk: str) -> JobView:
    """Mark a list as stalled if none of its tasks can get on.  `disk` is why the queue cannot be written, or ""."""
    assert view.queue is not None
    if file_server.expired():  # not even the end of a task can be recorded
        disk = f"it waits because {file_server.EXPIRED}. {file_server.RENEW}"
    silent: dict[int, str] = {}
    count, output, then = 0, "", ""
    for task in (task for task in tasks if task.end is None):
        doubt = task.doubt_view()
        if doubt is not None and doubt.waits and doubt.choices:
            count, silent[doubt.missing] = count + 1, task.context.cluster.name(doubt.missing)
            then = min(filter(None, (then, task.restart_note)), default="")
        elif task.disk_note:
            count, output = count + 1, task.disk_note
    lost = [_restart(task) for task in tasks if task.checkpoints and task.checkpoints.lost]
    count += len(lost)
    if not (count or disk):
        return view
    count = min(count, view.queue.running - view.queue.suspended)
    reasons = (disk or output, _silence(sorted(silent.values()), then), *lost[:1])
    return replace(
        view,
        stalled=bool(disk) or count == view.queue.running - view.queue.suspended,
        note=clean("; ".join(filter(None, reasons)), 400),
        note_about=STALLED,
        queue=replace(view.queue, left_s=None, stalled=max(0, count), silent=tuple(silent)),
    )


def _restart(task: HomeJob) -> str:
    name = task.meta.name
    return f"{name} waits to resume from its checkpoint: omview restore {name}, or: omview resolve {name} drop"


def _silence(nodes: list[str], then: str) -> str:
    if not nodes:
        return ""
    names = ", ".join(nodes[:NAMED]) + ", …" * (len(nodes) > NAMED)
    verb = "are" if nodes[1:] else "is"
    waits = f"it waits for {names}, which {verb} not responding" + (f"; a task there{then[2:]}" if then else "")
    return f"{waits}. If {nodes[0]} is off: omview resolve all off {nodes[0]}"
