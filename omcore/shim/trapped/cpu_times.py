"""Adds the CPU time that a worker has used on earlier nodes to what the kernel tells it.  Times are in nanoseconds."""

from __future__ import annotations

import os
import struct
import time

from omcore.capture import processes
from omcore.host.linux import procfs
from omcore.shim.trapped.caller import Caller

SAVED = 7
"""A row has a thread's ID, and the user and system time of the thread, of its process, and of that one's children."""
THREAD, PROCESS, CHILDREN = 0, 2, 4
_SECOND = 10**9
TICK = _SECOND // os.sysconf("SC_CLK_TCK")
_FAULTS_OF_CHILDREN, _TIMES_OF_CHILDREN = 11, (16, 17)  # fields of proc_pid_stat(5)
_WHOSE_USAGE = {0: PROCESS, 1: THREAD, -1: CHILDREN}
PROCESS_CLOCK, THREAD_CLOCK = 2, 3
_ONLY_USER, _EXACT, _OF_A_DEVICE, _OF_A_THREAD = 1, 2, 3, 4  # the low bits of a clock that names its owner


class CpuTimes:
    """The earlier CPU times of the threads that came to this pod."""

    def __init__(self, rows: list[list[int]]) -> None:
        self._before = {row[0]: row[1:] for row in rows}

    def forget(self, thread: int) -> None:
        """Forget a thread that has ended."""
        self._before.pop(thread, None)

    def before(self, thread: int, whose: int) -> list[int]:
        """Return the user and the system time from earlier nodes."""
        return self._before.get(thread, [0] * 6)[whose : whose + 2]

    def save(self, pids: list[int]) -> list[list[int]]:
        """Return the rows for these stopped processes, with the time that they have used here."""
        rows = []
        for pid in pids:
            own = procfs.stat(pid)
            had_children = bool(own.field(_FAULTS_OF_CHILDREN))  # then their times are rounded up
            children = [(own.field(field) + had_children) * TICK for field in _TIMES_OF_CHILDREN]
            process = _split(own, time.clock_gettime_ns(~pid << 3 | _EXACT))
            for thread in procfs.threads(pid):
                here = [*_of_thread(pid, thread), *process, *children]
                rows.append([thread, *map(sum, zip(here, self._before.get(thread, [0] * 6), strict=True))])
        return rows

    def missing(self, caller: Caller) -> list[int]:
        """Return what must be added to each of the times that a call returns."""
        if caller.name == "times":
            pid = caller.pid
            return self.before(pid, PROCESS) + self.before(pid, CHILDREN)
        which = caller.signed(0)
        if caller.name == "getrusage":
            return self._own(caller, _WHOSE_USAGE[which]) if which in _WHOSE_USAGE else []
        if which in (PROCESS_CLOCK, THREAD_CLOCK):
            return [sum(self._own(caller, PROCESS if which == PROCESS_CLOCK else THREAD))]
        if which & 3 == _OF_A_DEVICE:
            return []
        whose = THREAD if which & _OF_A_THREAD else PROCESS
        user, system = self.before(owner, whose) if (owner := ~which >> 3) else self._own(caller, whose)
        return [user if which & 3 == _ONLY_USER else user + system]

    def _own(self, caller: Caller, whose: int) -> list[int]:
        return self.before(caller.thread if whose == THREAD else caller.pid, whose)


def add(caller: Caller, missing: list[int]) -> None:
    """Add to the times that the kernel has just written into the caller's memory; raises OSError or SeizeError."""
    if caller.result() >> 63:
        return
    if caller.name == "times":
        address = caller.arguments[0]
        ticks = struct.unpack("4q", caller.memory(address, 32))
        data = struct.pack("4q", *(one + more // TICK for one, more in zip(ticks, missing, strict=True)))
    else:
        address, unit = caller.arguments[1], 1000 if caller.name == "getrusage" else 1
        times = struct.iter_unpack("2q", caller.memory(address, 16 * len(missing)))
        sums = (seconds * _SECOND + part * unit + more for (seconds, part), more in zip(times, missing, strict=True))
        data = b"".join(struct.pack("2q", one // _SECOND, one % _SECOND // unit) for one in sums)
    processes.poke(caller.thread, address, data)


def _of_thread(pid: int, thread: int) -> list[int]:
    try:
        exact = int(procfs.read(f"{pid}/task/{thread}", "schedstat").split()[0])
    except FileNotFoundError:
        exact = 0
    return _split(procfs.stat(f"{pid}/task/{thread}"), exact)


def _split(found: procfs.Stat, exact: int) -> list[int]:
    """Return user and system time.  /proc rounds both down, so each gets what they lack together: none may go back."""
    lost = min(TICK, max(0, exact - found.busy * TICK)) if exact else TICK
    return [found.field(14) * TICK + lost, found.field(15) * TICK + lost]
