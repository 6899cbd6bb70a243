"""What work has used, in words and as the values of a graph.  Pure."""

from __future__ import annotations

from bisect import bisect_left
from itertools import pairwise

from omcore.types import JobView, Life
from omcore.types.use import Point
from omview import format as fmt

_LEAST_CORES = 0.05


def used(cpu_s: float | None, peak_bytes: int | None) -> str:
    """Return "3.2 s of CPU time, at most 210 MiB", as far as that is known."""
    cpu = "" if cpu_s is None else f"{fmt.gain(cpu_s)} of CPU time"
    return ", ".join(filter(None, (cpu, f"at most {fmt.size(peak_bytes)}" if peak_bytes else "")))


def asked(job: JobView) -> str:
    """Return what each task of a list has asked for, such as "1 core and 8 GiB for 2 h"."""
    return str(job.request) + f" for {fmt.age(job.limit_s)}" * bool(job.limit_s) if job.request else ""


def needed(job: JobView) -> str:
    """Return what each task of a list has asked for, and the most that one has used; "" if none was measured."""
    if not (job.queue and job.request and (needs := job.queue.needs)):
        return ""
    cores = f"{max(needs.cores, _LEAST_CORES):.{2 if needs.cores < 0.95 else 1}f} cores"
    used_most = cores, fmt.size(needs.peak_bytes) * bool(needs.peak_bytes), fmt.gain(needs.took_s)
    return f"asked for {asked(job)}, used at most {' and '.join(filter(None, used_most[:2]))} for {used_most[2]}"


def course(life: Life, span_s: float, count: int) -> tuple[tuple[float, ...], tuple[float, ...]]:
    """Divide the first `span_s` of a life into `count` steps; return the CPU percent and the most memory of each.

    After its last point a job sleeps, or else it would have sent another.
    """
    points = [Point(0.0, life.points[0].cpu_s if not life.points[0].age_s else 0.0, 0), *life.points]
    ages, step_s = [point.age_s for point in points], span_s / count

    def cpu_s_at(age_s: float) -> float:
        if (index := bisect_left(ages, age_s, 1)) == len(points):
            return points[-1].cpu_s
        before, after = points[index - 1], points[index]
        share = (age_s - before.age_s) / (after.age_s - before.age_s) if after.age_s > before.age_s else 1.0
        return before.cpu_s + share * (after.cpu_s - before.cpu_s)

    def most_bytes(start_s: float, end_s: float) -> float:
        first, last = (min(bisect_left(ages, age_s, 1), len(points) - 1) for age_s in (start_s, end_s))
        return max(point.rss_bytes for point in points[first : last + 1])

    edges = [step_s * index for index in range(count + 1)]
    cpu = (max(0.0, 100 * (later - earlier) / step_s) for earlier, later in pairwise(map(cpu_s_at, edges)))
    return tuple(cpu), tuple(most_bytes(*pair) for pair in pairwise(edges))
