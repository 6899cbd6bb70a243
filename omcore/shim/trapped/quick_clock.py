"""Spares the trap to a process that reads its CPU clock all the time, as some solvers do.

glibc's loader keeps a pointer to the kernel's clock_gettime().  That is turned to a few instructions which make the
call in a way that the filter allows, and add the earlier CPU time themselves.
"""

from __future__ import annotations

import os
import struct

from omcore.capture import elf, processes
from omcore.capture.tracing.detours import take_room
from omcore.forwarding.semaphores import pointers_to
from omcore.host.linux import procfs, ptrace
from omcore.shim.trapped.caller import Caller
from omcore.shim.trapped.cpu_times import PROCESS, PROCESS_CLOCK, THREAD, THREAD_CLOCK, CpuTimes

_CODE = bytes.fromhex(
    "8d47fe 83f801 7772"  # other clocks than those of this process and thread go to the kernel's function
    "4c8b1571000000 4d85d2 7466"  # r10 = the table's mark; so does any clock if that is 0
    "b827000000 83ff02 7402 b0ba 0f05 8d1487"  # rdx = the key: 4 * (getpid() or gettid()) + the clock
    "488d0d54000000 4883c110 488b01 4885c0 7405 4839d0 75ef 4c8b4108"  # r8 = its time, or the 0 that ends the table
    "41b977766d6f b8e4000000 0f05 4531c9"  # the call, with `table.CORRECTED`
    "4885c0 7523 4c3b1523000000 75a9"  # return an error; begin again if the process has moved meanwhile
    "4c89c0 48034608 31d2 b900ca9a3b 48f7f1 480106 48895608 31c0 c3"  # add r8 to the result
    "ff2508000000"  # jump to the kernel's function
)
_PAIR = struct.Struct("2Q")
"""Behind the code are the mark and the kernel's function, and then a table of keys and earlier times."""
_ROWS = 256
_EVERY = 200  # calls; a process that makes most of them soon has its turn


class QuickClocks:
    """`places` are the addresses at which any process may have these instructions; a fork inherits them."""

    def __init__(self, places: list[int], times: CpuTimes) -> None:
        self._places = set(places)
        self._times = times
        self._count = 0

    def is_needed(self, caller: Caller) -> bool:
        """Count a trapped call, and return whether its process should get the instructions."""
        if caller.name != "clock_gettime" or caller.signed(0) not in (PROCESS_CLOCK, THREAD_CLOCK):
            return False
        self._count += 1
        return not self._count % _EVERY

    def give(self, thread: int) -> None:
        """Put the instructions into the process of a held thread.  If that fails, its calls stay trapped."""
        try:
            pid, mappings = int(procfs.status(thread)["Tgid"]), procfs.maps(thread)
            (vdso,) = (one.start for one in mappings if one.path == "[vdso]")
            real = vdso + elf.symbols(lambda at, size: processes.peek(pid, vdso + at, size))[b"__vdso_clock_gettime"]
            data = [one for one in mappings if "/ld-" in one.path and one.permissions == "r--p"][-1]
            ((at, _),) = pointers_to([real], processes.peek(pid, data.start, data.size))
            place = take_room(thread, len(_CODE) + _PAIR.size * (1 + _ROWS))
            self._places.add(place)
            processes.poke(pid, place, _CODE + self._table(pid, real))
            processes.poke(pid, data.start + at, struct.pack("Q", place))
        except (OSError, ValueError, LookupError, ptrace.SeizeError):
            return

    def save(self, pids: list[int]) -> list[int]:
        """Return the places that are still in use."""
        return [place for place in self._places if any(_has_code(pid, place) for pid in pids)]

    def renew(self, pids: list[int]) -> None:
        """Give the restored, stopped processes their earlier times; raises OSError."""
        for pid, place in [(pid, place) for pid in pids for place in self._places if _has_code(pid, place)]:
            _, real = _PAIR.unpack(processes.peek(pid, place + len(_CODE), _PAIR.size))
            processes.poke(pid, place + len(_CODE), self._table(pid, real))

    def _table(self, pid: int, real: int) -> bytes:
        clocks = [(pid, PROCESS_CLOCK, PROCESS), *((one, THREAD_CLOCK, THREAD) for one in procfs.threads(pid))]
        rows = [_PAIR.pack(4 * owner + clock, sum(self._times.before(owner, whose))) for owner, clock, whose in clocks]
        mark = int.from_bytes(os.urandom(8), "little") | 1 if len(rows) < _ROWS else 0
        return _PAIR.pack(mark, real) + b"".join(rows[: _ROWS - 1]).ljust(_ROWS * _PAIR.size, b"\0")


def _has_code(pid: int, place: int) -> bool:
    try:
        return processes.peek(pid, place, len(_CODE)) == _CODE
    except (OSError, OverflowError):
        return False
