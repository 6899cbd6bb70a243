"""What one job uses, all its processes together: CPU time, memory, tasks, state."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from omcore.host.linux.proc import PAGE_BYTES, TICKS_PER_S, stat, tree


class TreeFigures(msgspec.Struct, frozen=True):
    """What a tree of processes uses now."""

    cpu_time_s: float  # of all living processes, and of children they have waited for
    rss_bytes: int  # resident, shared pages counted in each process
    tasks: int  # threads of all processes
    state: str  # letter of /proc/PID/stat: R if any runs, else T if all are stopped, else the root's


def tree_figures(root_pid: int, pids: Sequence[int] = ()) -> TreeFigures | None:
    """Measure `root_pid` and all processes below it, in about 60 us a process; None if the root has ended.

    `pids` are those processes, if the caller knows them.  Finding them takes a file for each thread.
    """
    found = [reading for reading in map(stat, pids or tree(root_pid)) if reading is not None]
    if not found or stat(root_pid) is None:
        return None
    alive = [reading.state for reading in found if reading.state not in "ZX"]
    state = found[0].state
    if "R" in alive:
        state = "R"
    elif alive and all(letter in "Tt" for letter in alive):
        state = "T"
    return TreeFigures(
        cpu_time_s=sum(r.utime + r.stime + r.cutime + r.cstime for r in found) / TICKS_PER_S,
        rss_bytes=sum(r.rss_pages for r in found) * PAGE_BYTES,
        tasks=sum(r.threads for r in found),
        state=state,
    )


class JobMeter:
    """Computes the CPU percent of one job over time, even if a move changes its PID."""

    def __init__(self) -> None:
        self._last: tuple[int, float, float] | None = None
        self.cpu_time_s = 0.0
        """CPU time of the whole process tree at the last update."""
        self.cpu_percent: float | None = None
        """Percentage of one core between the last two updates; None until the second."""

    def update(self, root_pid: int, now: float, pids: Sequence[int] = ()) -> TreeFigures | None:
        """Return a job's usage and update `cpu_percent`, at `now` (monotonic seconds); None if the job has ended."""
        figures = tree_figures(root_pid, pids)
        if figures is None:
            self._last = self.cpu_percent = None
            return None
        self.cpu_time_s = figures.cpu_time_s
        last = self._last
        if last is None or last[0] != root_pid:
            self.cpu_percent = None
            self._last = root_pid, figures.cpu_time_s, now
        elif now > last[2]:
            self.cpu_percent = max(0.0, 100.0 * (figures.cpu_time_s - last[1]) / (now - last[2]))
            self._last = root_pid, figures.cpu_time_s, now
        return figures

    def age_s(self, now: float) -> float:
        """Return how old `cpu_time_s` is."""
        return max(0.0, now - self._last[2]) if self._last else 0.0

    def slept_until(self, now: float) -> None:
        """Note that the job has used no CPU since the last call."""
        if self._last is not None:
            self._last = self._last[0], self._last[1], now
