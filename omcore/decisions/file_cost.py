"""Estimates how long a job would wait for its files if its home served them, from what it has lately done.  Pure."""

from __future__ import annotations

from typing import NamedTuple

HALF_LIFE_S = 10.0
BYTES_PER_S = 110e6
WRITE_S = 0.0005
"""A write costs less, and a new file three round trips.  The kernel does not count the two apart."""
LEAST_WRITE_BYTES = 512  # its count of calls includes those on pipes and devices
_LEAST_CPU_S, _MOST = 0.05, 1000.0


class Done(NamedTuple):
    """What a job's processes have done so far, on the node where they run."""

    cpu_s: float = 0.0
    write_calls: int = 0
    disk_read_bytes: int = 0
    disk_written_bytes: int = 0


class FileCost:
    """The estimate for one job.  What it read at its start soon counts no more."""

    def __init__(self, now: float) -> None:
        self._at, self._done = now, Done()
        self._cpu_s = self._wait_s = 0.0

    def measure(self, done: Done, waiting: int, now: float) -> float:
        """Return the seconds of waiting for each second of CPU time.  `waiting` threads wait for their home now."""
        cpu_s, calls, read, written = (max(0, new - old) for new, old in zip(done, self._done, strict=True))
        span = now - self._at
        would_wait_s = (read + written) / BYTES_PER_S + min(calls, written / LEAST_WRITE_BYTES) * WRITE_S
        kept = 0.5 ** (span / HALF_LIFE_S)
        self._cpu_s = kept * self._cpu_s + cpu_s
        self._wait_s = kept * self._wait_s + max(would_wait_s, waiting * span)
        self._at, self._done = now, done
        return min(_MOST, self._wait_s / max(_LEAST_CPU_S, self._cpu_s))
