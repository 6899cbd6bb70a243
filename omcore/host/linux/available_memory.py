"""Computes how much memory is available to programs, and counts those killed for lack of it."""

from __future__ import annotations

import contextlib
import re

ARCSTATS = "/proc/spl/kstat/zfs/arcstats"


def available_bytes(meminfo: str, arcstats: str = "") -> int:
    """Return the free and reclaimable bytes, from the texts of /proc/meminfo and `ARCSTATS`.

    Kernels before 3.14 have no MemAvailable.  The cache of ZFS shrinks on demand, but the kernel counts it as used.
    """
    kib = _value(meminfo, "MemAvailable:")
    if "MemAvailable:" not in meminfo:
        kib = sum(_value(meminfo, name) for name in ("MemFree:", "Buffers:", "Cached:", "SReclaimable:"))
        kib = max(0, kib - _value(meminfo, "Shmem:"))
    return kib * 1024 + max(0, _value(arcstats, r"size +\d") - _value(arcstats, r"c_min +\d"))


def oom_kills() -> int:
    """Return how many processes the kernel has killed for lack of memory, also within a control group."""
    with contextlib.suppress(OSError), open("/proc/vmstat", "rb") as file:
        return int(file.read().partition(b"\noom_kill ")[2].partition(b"\n")[0] or 0)
    return 0


def _value(text: str, label: str) -> int:
    found = re.search(rf"^{label}\s+(\d{{1,18}})", text, re.MULTILINE)
    return int(found[1]) if found else 0
