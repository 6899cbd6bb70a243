"""Programs of this machine that have wanted a processor for a long time and belong to no job."""

from __future__ import annotations

from collections.abc import Collection

from omcore.host.linux import procfs
from omcore.host.linux.proc import stat, tree
from omcore.host.sensors.busy_processes import BUSY, Unit, unit
from omcore.host.sensors.task_meter import TaskMeter
from omcore.types import replace

MOST = 256


class LongRunners:
    """Finds long-running busy processes by CPU demand, not usage: on a crowded machine each gets little."""

    def __init__(self) -> None:
        self._meter = TaskMeter(MOST)
        self._used: dict[int, int] = {}  # clock ticks of each process at the last look
        self._since: dict[tuple[int, int], float] = {}  # by PID and start: busy at every look since then

    def look(self, jobs: Collection[int], now: float) -> list[Unit]:
        """Return busy processes outside of jobs that have no busy child; `jobs` are root PIDs.  Blocking."""
        ours = {pid for root in jobs for pid in tree(root)}
        used = {pid: one.utime + one.stime for pid in procfs.pids() if pid not in ours and (one := stat(pid))}
        ran = {pid: more for pid, ticks in used.items() if (more := ticks - self._used.get(pid, ticks)) > 0}
        self._used = used
        self._meter.measure(sorted(ran, key=ran.__getitem__)[-MOST:], now)
        busy = {pid: one for pid, one in self._meter.readings.items() if one.rate >= BUSY}
        self._since = {(pid, one.start): self._since.get((pid, one.start), now) for pid, one in busy.items()}
        parents = {one.ppid for one in busy.values()}
        return [
            replace(unit(pid, one, [one]), busy_s=now - self._since[pid, one.start])
            for pid, one in busy.items()
            if pid not in parents
        ]
