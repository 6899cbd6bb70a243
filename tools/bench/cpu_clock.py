"""Counts the CPU time of a lab and its commands, whatever else runs on the machine."""

from __future__ import annotations

import ctypes
import os
import struct
import time
from collections.abc import Callable

from tools.bench.lab import Unavailable

_PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
_SOFTWARE, _TASK_CLOCK, _ATTRIBUTE_BYTES, _CLOEXEC = 1, 1, 64, 8
_INHERITED_WITHOUT_PRIVILEGE = 1 << 1 | 1 << 5 | 1 << 6  # a task clock counts time in the kernel all the same


class CpuClock:
    """The CPU time of all processes that descend from this one and start after this object, also of ended ones."""

    def __init__(self) -> None:
        fields = struct.pack("IIQ24xQ", _SOFTWARE, _ATTRIBUTE_BYTES, _TASK_CLOCK, _INHERITED_WITHOUT_PRIVILEGE)
        attributes = ctypes.create_string_buffer(fields, _ATTRIBUTE_BYTES)
        self._fd = ctypes.CDLL(None).syscall(_PERF_EVENT_OPEN[os.uname().machine], attributes, 0, -1, -1, _CLOEXEC)
        if self._fd < 0:
            raise Unavailable("counting CPU time needs root, or: sysctl kernel.perf_event_paranoid=2")

    def _read_s(self) -> float:
        return int(struct.unpack("Q", os.read(self._fd, 8))[0]) / 1e9 - time.process_time()

    def during(self, work: Callable[[], object]) -> float:
        """Return the CPU seconds that are used while `work` runs."""
        before = self._read_s()
        work()
        return self._read_s() - before

    def added_by(self, work: Callable[[], object], calm_s: float = 3.0) -> float:
        """Return the CPU seconds during `work`, without what the lab and its jobs use anyway."""
        usual = self.during(lambda: time.sleep(calm_s)) / calm_s
        began = time.monotonic()
        return self.during(work) - usual * (time.monotonic() - began)
