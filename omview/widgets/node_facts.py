"""Formats a node's data age, memory, size and job counts. Only some of these are known for past moments."""

from __future__ import annotations

from omcore.types import NodeState, NodeView
from omview import format as fmt
from omview.model.cluster import live_jobs
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Ink


def age_spec(node: NodeView) -> str:
    """Return the style for the age of a node's data: faint while the node is up."""
    return {NodeState.UP: "faint", NodeState.STALE: "busy i", NodeState.LOST: "bad"}[node.state]


def news(node: NodeView, look: DrawContext) -> tuple[str, str]:
    """Return the age of a node's last load report as (text, style)."""
    if look.past:
        return ("", "faint") if node.age_s is not None else ("no data then", "muted")
    return (fmt.age(look.age(node)) + " ago" if node.age_s is not None else "never seen"), age_spec(node)


def machine(node: NodeView, look: DrawContext) -> list[Ink]:
    """Return age of the metrics, uptime, speed and cores, the most useful first."""
    if look.past:
        return [[news(node, look)]]
    return [
        [news(node, look)],
        [("up ", "faint"), (fmt.age(node.sample.uptime_s), "muted")],
        [("speed ", "faint"), (f"{node.sample.speed:.2f}", "muted")],
        [(fmt.cores(node.sample.cores), "muted"), (" core" if node.sample.cores == 1 else " cores", "muted")],
    ]


def memory(used_bytes: int, total_bytes: int, look: DrawContext) -> Ink:
    """Format memory use, such as `41.2 of 64.0 GiB`. For past moments only the percentage is known."""
    if look.past:
        return [(fmt.percent(100 * used_bytes / total_bytes if total_bytes else None), "text b"), ("%", "faint")]
    if 0 < total_bytes < 1 << 30:
        return [(str(used_bytes >> 20), "text b"), (f" of {total_bytes >> 20} MiB", "faint")]
    return [(fmt.gib(used_bytes), "text b"), (f" of {fmt.gib(total_bytes)} GiB", "faint")]


def rate_ink(bytes_per_second: float | None, spec: str = "text") -> Ink:
    """Format a rate as styled text, such as `400 kB/s`."""
    number, unit = fmt.rate(bytes_per_second)
    return [(number, spec), (f" {unit}", "faint")]


def job_counts(node: NodeView, look: DrawContext) -> tuple[int, int, int, int]:
    """Return the jobs of a node: own ones here, guests, away, locked; for the past only the first two are known."""
    if look.past:
        return node.sample.jobs_here, node.sample.jobs_guest, 0, 0
    jobs = live_jobs(look.view)
    here = [job for job in jobs if job.node == node.number]
    own = sum(job.home == node.number for job in here)
    return own, len(here) - own, sum(job.home == node.number for job in jobs) - own, sum(job.locked for job in here)
