"""The programs that used most CPU and memory since the last reading: one reading a minute, for the history."""

from __future__ import annotations

import os
from collections.abc import Mapping

import msgspec

from omcore.common.text import PROGRAM_LIMIT, clean
from omcore.host.linux import procfs
from omcore.host.linux.proc import PAGE_BYTES, TICKS_PER_S, owner, stat
from omcore.host.linux.procfs import Stat
from omcore.types import JobId, PastProgram

LEAST_PERCENT = 1.0  # of one core; programs that use less are left out of the history
MOST = 6
INIT = 1


class _Seen(msgspec.Struct, frozen=True):
    """The last reading of one process."""

    start: int
    ticks: int
    parent: int


class BusySensor:
    """Reads all processes; blocking, about 25 us a process.

    A program that began and ended between two readings counts for its parent.
    """

    def __init__(self) -> None:
        self._last: dict[int, _Seen] = {}
        self._read_at = 0.0

    def read(self, now: float, roots: Mapping[int, JobId]) -> tuple[PastProgram, ...]:
        """Return the busiest programs since the last reading; nothing the first time.

        `now` is monotonic seconds, `roots` are the PIDs of jobs.
        """
        found = {pid: one for pid in procfs.pids() if (one := stat(pid)) is not None}
        last, span_s = self._last, now - self._read_at
        self._last = {pid: _Seen(one.start, _ticks(pid, one), one.ppid) for pid, one in found.items()}
        self._read_at = now
        if not last or span_s <= 0:
            return ()
        used = _used(last, self._last)
        most = span_s * TICKS_PER_S * (os.cpu_count() or 1)
        sums: dict[tuple[JobId | None, str, str], list[int]] = {}
        for pid, ticks in used.items():
            if ticks > 0:
                root = _root(pid, found, roots)
                one = found[root or pid]
                key = roots.get(root), owner(root or pid), clean(one.name, PROGRAM_LIMIT)
                total = sums.setdefault(key, [0, 0])
                total[0] += ticks
                total[1] += found[pid].rss_pages
        programs = (
            PastProgram(name, user, round(100.0 * min(ticks, most) / TICKS_PER_S / span_s, 1), pages * PAGE_BYTES, job)
            for (job, user, name), (ticks, pages) in sums.items()
        )
        worth = [one for one in programs if one.cpu_percent >= LEAST_PERCENT]
        return tuple(sorted(worth, key=lambda one: -one.cpu_percent)[:MOST])


def _ticks(pid: int, one: Stat) -> int:
    """Return the CPU ticks of a process and its ended children; init's children do not count, as it adopts others'."""
    return one.utime + one.stime + (one.cutime + one.cstime if pid != INIT else 0)


def _used(last: Mapping[int, _Seen], now: Mapping[int, _Seen]) -> dict[int, int]:
    """Return the CPU ticks of each process since the last reading."""
    before = {pid: one for pid, one in last.items() if pid in now and now[pid].start == one.start}
    used = {pid: one.ticks - (before[pid].ticks if pid in before else 0) for pid, one in now.items()}
    for pid, gone in last.items():
        if pid in before:
            continue
        reaper = gone.parent  # inherits the child's CPU time, part of which was already counted
        while reaper not in before and reaper in last:
            reaper = last[reaper].parent
        if reaper in used and reaper != INIT:
            used[reaper] -= gone.ticks
    return used


def _root(pid: int, found: Mapping[int, Stat], roots: Mapping[int, JobId]) -> int:
    """Return the PID of the job that a process belongs to; 0 if it belongs to none."""
    while pid in found:
        if pid in roots:
            return pid
        pid = found[pid].ppid
    return 0
