"""Counts the CPU time and the peak memory of a job, from what the kernel says of the processes that the shim reaps.

All counts are this kernel's own, never a process's carried clocks.  What the job used before comes with its images.
So a part begins at zero: what it used in its job stays with its deputy, and the home adds the two up.
"""

from __future__ import annotations

import os
import resource
from typing import Any

from omcore.capture import pod_processes
from omcore.capture.kinds.proc_view import stat_files
from omcore.capture.kinds.time.cpu import earlier_times
from omcore.capture.saved_facts import SavedFacts
from omcore.host.linux import procfs
from omcore.shim import answers

_TICK_US = 10**6 // os.sysconf("SC_CLK_TCK")
_TIMES = range(14, 18)  # fields of proc_pid_stat(5)
_MOST = 1 << 60


class UseCounter:
    """What one job, or one task of a series, has used.  Times are in microseconds."""

    def __init__(self, task: int = 0) -> None:
        self._copy, self._task = int.from_bytes(os.urandom(6), "big") + 1, task
        self._began = 0
        self._settled = 0  # the job's CPU time, less what this kernel counts for its living processes
        self._peak_bytes = 0
        self._is_final = False

    def reaped(self, usage: resource.struct_rusage) -> None:
        """Count a process of the job that the shim has reaped, with all that it has reaped itself."""
        if not self._is_final:
            self._settled += round((usage.ru_utime + usage.ru_stime) * 1e6)
            self._peak_bytes = max(self._peak_bytes, usage.ru_maxrss << 10)

    def close(self, left: list[pod_processes.Task]) -> None:
        """End the count.  `left`: the processes that are about to be killed, or that live on."""
        if not self._is_final:
            self._settled, self._is_final = self._settled + _counted(left), True
            peaks = (procfs.bytes_in(procfs.status_or_empty(one.pid), "VmHWM") for one in left)
            self._peak_bytes = max((self._peak_bytes, *peaks))

    def save(self, found: list[pod_processes.Task]) -> list[int]:
        """Return the entry for relay.img; the job must be stopped."""
        return [max(self._began, self._settled + _counted(found)), self._peak_bytes]

    def load(self, saved: dict[str, Any], found: list[pod_processes.Task]) -> None:
        """Continue from relay.img, without the cost of the restore; raises ValueError."""
        clocks = earlier_times.load(earlier_times.ENTRY.read(saved))
        rows = [
            one.get(earlier_times.key(kind), earlier_times.Times())
            for one in clocks.values()
            for kind in (earlier_times.OWN, earlier_times.REAPED)
        ]
        facts = SavedFacts.of(saved)
        outside = sum(one.user + one.system for one in rows) // 1000 if facts.is_adopted else 0
        self._began, peak = (min(max(0, one), _MOST) for one in facts.use or (outside, 0))
        self._peak_bytes = max((peak, *(one.peak << 10 for one in rows)))
        self._settled = self._began - _counted(found)

    def report(self) -> answers.UseCount:
        """Return the count for the engine, which adds what the living processes have used."""
        return answers.UseCount(self._copy, self._task, self._began, self._settled, self._peak_bytes)


def _counted(found: list[pod_processes.Task]) -> int:
    """Return the CPU time that this kernel has counted for processes, and for those that they have reaped."""
    total, edited = 0, set(stat_files.edited())
    for task in found:
        try:
            real = stat_files.unedited(task.pid) if task.pid in edited else task
        except OSError:
            continue  # it has ended
        total += sum(map(real.field, _TIMES))
    return total * _TICK_US
