"""Free space of the local file systems, and when each will be full.  Blocking."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator, Sequence

import psutil

from omcore.common.text import clean
from omcore.types import DiskView

MOST = 16
PATH_LIMIT = 120
WATCHED_S, LEAST_S = 600.0, 60.0  # longest and shortest observation period for a forecast
REACH = 12  # times the time watched: a few minutes of writes say nothing about tomorrow


class SpaceSensor:
    """Measures free disk space, and keeps recent readings to forecast when a disk fills up."""

    def __init__(self) -> None:
        self._free: dict[str, deque[tuple[float, int]]] = {}

    def read(self, now: float) -> tuple[DiskView, ...]:
        """Return the file systems by path; `now` is monotonic seconds."""
        found, before, self._free = [], self._free, {}
        for path in sorted(local_mounts()):
            try:
                told = psutil.disk_usage(os.path.join(path, "."))  # fails for a file that is mounted
            except OSError:
                continue
            past = self._free[path] = before.get(path, deque())
            past.append((now, told.free))
            while past[0][0] < now - WATCHED_S:
                past.popleft()
            if told.total:
                found.append(DiskView(clean(path, PATH_LIMIT), told.free, told.total, full_in(past)))
        return tuple(found[:MOST])


def local_mounts() -> Iterator[str]:
    """Yield one path of each writable local file system.  Asking one on the network could hang for good."""
    devices = set()
    for mount in psutil.disk_partitions(all=True):
        if mount.device in devices or "rw" not in mount.opts.split(","):
            continue
        on_disk = mount.device.startswith("/dev/") and not mount.fstype.startswith("fuse")
        if on_disk or mount.fstype == "zfs" or (mount.fstype, mount.mountpoint) == ("overlay", "/"):
            devices.add(mount.device)
            yield mount.mountpoint


def full_in(past: Sequence[tuple[float, int]]) -> float | None:
    """Forecast the seconds until a disk is full from (time, free bytes) readings; None without a clear trend.

    Uses the lower fill rate of the two halves of the period, so that copying one large file causes no forecast.
    """
    (start, first), (middle, between), (end, last) = past[0], past[len(past) // 2], past[-1]
    if end - start < LEAST_S or not start < middle < end:
        return None
    pace = min((first - between) / (middle - start), (between - last) / (end - middle))
    return last / pace if pace > 0 and last / pace < REACH * (end - start) else None
