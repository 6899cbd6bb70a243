"""Simulates an ideal fair scheduler in virtual time: a node's cores are shared evenly among its jobs."""

from __future__ import annotations

import heapq
from collections.abc import Iterator

from omcore.types import JobId


class RemainingWork:
    """One simulated job: `size_s` seconds of work for an idle core of speed 1."""

    __slots__ = ("left_at", "born", "done", "id", "left_s", "moved_at", "moves", "node", "rss_bytes", "size_s")

    def __init__(self, job: JobId, size_s: float, born: float, node: int, rss_bytes: int = 0) -> None:
        self.id = job
        self.size_s = size_s
        self.born = born
        self.node = node
        self.rss_bytes = rss_bytes
        self.left_s = size_s  # as of the last time it was put on, or taken off, a node
        self.moved_at: float | None = None
        self.moves = 0
        self.left_at: dict[int, float] = {}  # node -> when the job last left it
        self.done: float | None = None


class Cpus:
    """The cores of one node.  Each job runs at speed * min(1, cores / jobs).

    `_given` is the work that a job present from the start would have done.  A heap holds the value of `_given` at
    which each job ends, so adding or removing a job takes logarithmic time.
    """

    def __init__(self, cores: float = 1.0, speed: float = 1.0) -> None:
        self.cores = cores
        self.speed = speed
        self._given = 0.0
        self._t = 0.0
        self._heap: list[tuple[float, int]] = []
        self._jobs: dict[int, tuple[RemainingWork, float]] = {}  # key -> (job, mark at which it ends)
        self._keys: dict[JobId, int] = {}
        self._next = 0
        self._busy = 0.0  # integral of the number of jobs
        self._busy_from = 0.0

    def __len__(self) -> int:
        return len(self._jobs)

    def __iter__(self) -> Iterator[RemainingWork]:
        return (job for job, _ in self._jobs.values())

    @property
    def rate(self) -> float:
        """Work per second that each job gets."""
        count = len(self._jobs)
        return self.speed * min(1.0, self.cores / count) if count else 0.0

    def advance(self, now: float) -> None:
        """Advance virtual time to `now`; no job may end before then."""
        span = now - self._t
        self._given += span * self.rate
        self._busy += span * len(self._jobs)
        self._t = now

    def add(self, job: RemainingWork, now: float) -> None:
        """Start running a job on these cores."""
        self.advance(now)
        key = self._next
        self._next += 1
        mark = self._given + job.left_s
        self._jobs[key] = (job, mark)
        self._keys[job.id] = key
        heapq.heappush(self._heap, (mark, key))

    def take(self, job: RemainingWork, now: float) -> None:
        """Remove a job from these cores, and store its remaining work in `left_s`."""
        self.advance(now)
        key = self._keys.pop(job.id)
        _, mark = self._jobs.pop(key)
        job.left_s = max(0.0, mark - self._given)

    def used_s(self, job: RemainingWork) -> float:
        """Return the seconds of work that a job has completed."""
        _, mark = self._jobs[self._keys[job.id]]
        return job.size_s - max(0.0, mark - self._given)

    def next_end(self) -> tuple[float, RemainingWork] | None:
        """Return the end time of the job that finishes next if nothing changes, and that job."""
        heap = self._heap
        while heap and heap[0][1] not in self._jobs:
            heapq.heappop(heap)
        if not heap:
            return None
        mark, key = heap[0]
        return self._t + max(0.0, mark - self._given) / self.rate, self._jobs[key][0]

    def average(self, now: float) -> float:
        """Return the average number of jobs since the last call."""
        self.advance(now)
        span = now - self._busy_from
        average = self._busy / span if span > 0 else float(len(self._jobs))
        self._busy, self._busy_from = 0.0, now
        return average
