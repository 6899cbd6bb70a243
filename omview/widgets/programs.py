"""Lists the sources of load on a set of nodes: their jobs and their busiest other programs."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from omcore.types import ClusterView, JobView, NodeView
from omview import format as fmt
from omview.model.cluster import job_label, job_sign, live_jobs, movable, node_name
from omview.model.system_processes import BUSY_PERCENT, has_our_name
from omview.widgets.sheet import Ink, Sheet


class ProgramGroup(msgspec.Struct, frozen=True):
    """A job, or all processes of one name and user on a node."""

    name: str
    user: str
    node: int
    cpu_percent: float | None
    rss_bytes: int | None
    job: JobView | None = None


def of_job(job: JobView) -> ProgramGroup:
    """Convert a job to a `ProgramGroup` row."""
    return ProgramGroup(job_label(job), job.user, job.node, job.cpu_percent, job.rss_bytes, job)


def programs_on(view: ClusterView, nodes: Sequence[NodeView]) -> list[ProgramGroup]:
    """Return what runs on these nodes, the busiest first."""
    numbers = {node.number for node in nodes}
    found = [of_job(job) for job in live_jobs(view) if job.node in numbers]
    for node in nodes:
        others = (one for one in (node.gauges and node.gauges.programs) or () if one.job is None)
        others = (one for one in others if one.cpu_percent >= BUSY_PERCENT or not has_our_name(one.name))
        found += (ProgramGroup(one.name, one.user, node.number, one.cpu_percent, one.rss_bytes) for one in others)
    return sorted(found, key=lambda one: (-(one.cpu_percent or 0.0), one.name, one.job.id if one.job else ""))


def cpu_ink(percent: float | None) -> Ink:
    """Format a CPU percentage as styled text. Zero and unknown values get no `%`."""
    text = fmt.cpu(percent)
    return [(text, "text"), ("%", "faint")] if text[-1].isdigit() else [(text, "faint"), (" ", "faint")]


def program_line(
    sheet: Sheet, x: int, y: int, width: int, one: ProgramGroup, view: ClusterView, here: int | None
) -> None:
    """Draw a program's symbol, name, user, CPU, memory and any unusual state; also its node if `here` is None."""
    sheet.put(x, y, *job_sign(one.job, here))
    end = x + width - (10 if width >= 50 else 7 if width >= 30 else 0)
    word, token = movable(one.job) if one.job else ("", "")
    if here not in (None, one.node):
        word, token = f"→ {fmt.cut_middle(node_name(view, one.node), 7)}", "guest"
    if word not in ("yes", "?") and width >= 30:
        sheet.put(end + 1, y, word, token)
    if width >= 50:
        sheet.right(end - 1, y, [(fmt.mem(one.rss_bytes), "text")])
        end -= 7
    sheet.right(end, y, cpu_ink(one.cpu_percent))
    end -= 5
    for text in ([node_name(view, one.node)] if here is None else []) + ([one.user] if width >= 50 else []):
        end -= 9
        sheet.put(end + 1, y, fmt.cut_middle(text, 8), "muted")
    at = sheet.put(x + 2, y, fmt.cut_middle(one.name, end - x - 2), "text b" if one.job else "text") + 1
    if one.job is not None:
        words = one.job.command[1:] if "".join(one.job.command[:1]).endswith(one.name) else one.job.command
        sheet.put(at, y, fmt.cut_middle(" ".join(words), end - at - 1) if end - at > 12 else "", "muted")
        sheet.hit(x, y, width, 1, "job", one.job.id)
