"""Average of runnable tasks, and CPU time, of a changing set of processes."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping

import msgspec

from omcore.host.linux.proc import PAGE_BYTES, TICKS_PER_S, cpu_ns, run_wait_ns, stat
from omcore.host.linux.procfs import Stat

_IDLE_RATE = 0.01
_MOST_SKIPS = 7  # a sleeping process can still be reparented, or lose memory
_PROCESSORS = os.cpu_count() or 1


class _Task(msgspec.Struct):
    """The last reading of one process."""

    ppid: int
    start: int
    own_s: float  # CPU time of itself
    reaped_s: float  # CPU time of children it has waited for
    run_wait_ns: int
    rss_bytes: int
    read_at: float
    rate: float  # runnable tasks on average since the reading before
    clock_ns: int = -1  # its CPU clock just before
    skips: int = 0


class TaskMeter:
    """Reads a set of processes once a second at bounded cost.

    Busy and new processes are read each time, idle ones in turn, at most `budget` per call (about 35 us each).  The
    average is exact, because it comes from the run time and wait time that the scheduler counts.
    """

    def __init__(self, budget: int = 40) -> None:
        self._budget = budget
        self._tasks: dict[int, _Task] = {}
        self._last: float | None = None
        self._turn = 0
        self._used_s = 0.0

    def measure(self, pids: Collection[int], now: float) -> float:
        """Read these processes; return the CPU seconds that they and their ended children used since the last call."""
        reaped = self._reaped(self._tasks.keys() - pids)
        for pid in self._due(pids, reaped):
            clock_ns = cpu_ns(pid)
            old = self._tasks.get(pid)
            slept = old is not None and 0 <= clock_ns == old.clock_ns
            if old and slept and len(pids) > self._budget and not old.rate and old.skips < _MOST_SKIPS:
                old.read_at, old.skips = now, old.skips + 1
                continue
            reading = stat(pid)
            if reading is None:
                self._tasks.pop(pid, None)
            else:
                self._note(pid, reading, reaped.get(pid, 0.0), now, slept)
                self._tasks[pid].clock_ns = clock_ns
        total = sum(task.own_s + task.reaped_s for task in self._tasks.values())
        used, first = max(0.0, total - self._used_s), self._last is None
        self._used_s, self._last = total, now
        return 0.0 if first else used

    @property
    def readings(self) -> Mapping[int, _Task]:
        """The last reading of each process."""
        return self._tasks

    def runnable(self, pids: Iterable[int] | None = None) -> float:
        """Return the average of runnable tasks at the last `measure`, of these processes or of all."""
        if pids is None:
            return sum(task.rate for task in self._tasks.values())
        tasks = self._tasks
        return sum(tasks[pid].rate for pid in pids if pid in tasks)

    def _reaped(self, gone: set[int]) -> dict[int, float]:
        """Return CPU seconds already counted of processes that ended, by the process that waited for them.

        If a parent ended together with its child, the grandparent has waited for both.
        """
        ended = {pid: self._tasks.pop(pid) for pid in gone}
        reaped: dict[int, float] = {}
        for task in ended.values():
            reaper, steps = task.ppid, 0
            while reaper in ended and steps < len(ended):  # a reused PID could form a cycle
                reaper, steps = ended[reaper].ppid, steps + 1
            reaped[reaper] = reaped.get(reaper, 0.0) + task.own_s + task.reaped_s
        return reaped

    def _due(self, pids: Collection[int], must: Collection[int]) -> list[int]:
        busy: list[int] = []
        idle: list[int] = []
        for pid in pids:
            task = self._tasks.get(pid)
            (idle if task and task.rate < _IDLE_RATE and pid not in must else busy).append(pid)
        if self._last is None:
            return busy  # the first call reads everything, once
        self._turn += 1
        chosen = _slice(busy, self._turn, self._budget)
        return chosen + _slice(idle, self._turn, min(self._budget - len(chosen), 8 + len(idle) // 4))

    def _note(self, pid: int, reading: Stat, already_counted_s: float, now: float, slept: bool) -> None:
        own_s = (reading.utime + reading.stime) / TICKS_PER_S
        reaped_s = (reading.cutime + reading.cstime) / TICKS_PER_S
        old = self._tasks.get(pid)
        ran_ns = old.run_wait_ns if old and slept else run_wait_ns(pid, reading.threads)  # a file for each thread
        if old is not None and old.start == reading.start:
            span = now - old.read_at
            # Children too short-lived to be seen count once their parent has waited for them.
            unseen_s = min(max(0.0, reaped_s - old.reaped_s - already_counted_s), span * _PROCESSORS)
            # We may have been delayed between reading the clock and the file, so cap each thread at 100%.
            ran_s = min(max(0, ran_ns - old.run_wait_ns) / 1e9, span * reading.threads)
            rate = (ran_s + unseen_s) / span if span > 0 else old.rate
        elif self._last is not None and now > self._last:
            rate = min(ran_ns / 1e9 / (now - self._last), float(reading.threads))
        else:
            rate = 1.0 if reading.state == "R" else 0.0
        self._tasks[pid] = _Task(
            ppid=reading.ppid,
            start=reading.start,
            own_s=own_s,
            reaped_s=reaped_s,
            run_wait_ns=ran_ns,
            rss_bytes=reading.rss_pages * PAGE_BYTES,
            read_at=now,
            rate=rate,
        )


def _slice(items: list[int], turn: int, most: int) -> list[int]:
    """Return a window of at most `most` items, which rotates through the list as `turn` grows."""
    if most <= 0 or len(items) <= most:
        return items if most > 0 else []
    first = turn * most % len(items)
    return (items + items)[first : first + most]
