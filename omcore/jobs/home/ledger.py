"""Adds up what a job has used in all its copies and parts, and keeps its course in a bounded number of points.  Pure.

A copy's readings include all that came with its images.  So a move adds nothing, while a restart from an older image
adds the work that was lost.  Each step can be repeated without counting anything twice.
"""

from __future__ import annotations

from collections.abc import Container

import msgspec

from omcore.types import JobId, replace
from omcore.types.use import MOST_BYTES, MOST_CPU_S, MOST_MARKS, MOST_POINTS, Life, Mark, Point, Reading

MOST_PARTS = 256  # that are counted by name, unless more than that run
_LEAST_STEP_S = 0.5


class Ledger(msgspec.Struct):
    """The use of one job.  Ages are counted from its start."""

    last: Reading | None = None
    closed_s: float = 0.0  # CPU time that no reading has: of lost work, and of parts that have ended long ago
    parts: dict[JobId, float] = {}
    peak_bytes: int = 0
    points: list[Point] = []
    marks: list[Mark] = []

    @property
    def cpu_s(self) -> float | None:
        """The CPU time of the job and its parts; None if nothing was measured."""
        if self.last is None:
            return None
        return min(MOST_CPU_S, self.closed_s + self.last.cpu_s + sum(self.parts.values()))

    @property
    def rss_bytes(self) -> int:
        """The memory of the job's own processes at the last reading."""
        return self.last.rss_bytes if self.last else 0

    @property
    def life(self) -> Life:
        """The job's course, for front ends."""
        return Life(tuple(self.points), tuple(self.marks))

    def read(self, reading: Reading, is_final: bool = False) -> None:
        """Take a reading of the job's present copy."""
        last = self.last
        if last and reading.task not in (0, last.task):
            self.closed_s, self.parts, self.peak_bytes, self.points, self.marks = 0.0, {}, 0, [], []
        elif last and reading.copy != last.copy:
            self.closed_s += max(0.0, last.cpu_s - reading.began_s)
            if self.points and not self.points[-1].rss_bytes:  # what no reading has told was used before the pause
                untold_s = max(0.0, reading.began_s - last.cpu_s)
                self.points[-2:] = (
                    replace(one, cpu_s=min(MOST_CPU_S, one.cpu_s + untold_s)) for one in self.points[-2:]
                )
        elif last and not is_final:  # a sample misses a process that its parent reaps just then
            reading = replace(reading, cpu_s=max(reading.cpu_s, last.cpu_s))
        self.last = reading
        self.peak_bytes = max(self.peak_bytes, reading.peak_bytes, reading.rss_bytes)

    def credit(self, name: JobId, part: Ledger, running: Container[JobId]) -> None:
        """Count what a part has used so far."""
        self.parts[name] = part.cpu_s or 0.0
        self.peak_bytes = max(self.peak_bytes, part.peak_bytes)
        if len(self.parts) > MOST_PARTS:
            oldest = next((one for one in self.parts if one not in running and one != name), None)
            self.closed_s += self.parts.pop(oldest) if oldest else 0.0

    def note(self, age_s: float, rss_bytes: int) -> None:
        """Add a point with the present CPU time, and the memory of the job with its parts."""
        points, rss_bytes = self.points, min(rss_bytes, MOST_BYTES)
        self.peak_bytes = max(self.peak_bytes, rss_bytes)
        if not points and self.last and self.last.began_s:  # it was adopted, or has resumed from a file
            points.append(Point(0.0, self.last.began_s, 0))
        age_s = max(age_s, points[-1].age_s if points else 0.0)  # the clock may have been set back
        point = Point(age_s, self.cpu_s or 0.0, rss_bytes)
        if len(points) > 1 and points[-1].age_s - points[-2].age_s < _step_s(age_s) and points[-1].rss_bytes:
            point = _joined(points.pop(), point)
        points.append(point)
        if len(points) > MOST_POINTS:
            self.points = _thinned(points, 2 * _step_s(age_s))

    def resume(self, age_s: float, node: str) -> None:
        """Note that the job has not run since its last point, and continues from an image."""
        if self.last:
            self.last = replace(self.last, rss_bytes=0)
        if self.points:
            self.points.append(Point(max(age_s, self.points[-1].age_s), self.points[-1].cpu_s, 0))
        if len(self.points) > MOST_POINTS:
            self.points = _thinned(self.points, 2 * _step_s(self.points[-1].age_s))
        self.mark(age_s, node)

    def mark(self, age_s: float, node: str) -> None:
        """Note that the job runs on this node from now on."""
        self.marks = [*self.marks, Mark(age_s, node[:256])][-MOST_MARKS:]


def _step_s(age_s: float) -> float:
    return max(_LEAST_STEP_S, age_s / MOST_POINTS)


def _joined(earlier: Point, later: Point) -> Point:
    return Point(later.age_s, later.cpu_s, max(earlier.rss_bytes, later.rss_bytes))


def _thinned(points: list[Point], step_s: float) -> list[Point]:
    """Return the first point, and one for each step."""
    kept = points[:2]
    for point in points[2:]:
        is_same_step = point.age_s // step_s == kept[-1].age_s // step_s
        kept.append(_joined(kept.pop(), point) if is_same_step else point)
    return kept
