"""Gives a process its patch, and reads and writes the table in its memory.  The functions raise OSError."""

from __future__ import annotations

import ctypes
import struct

from omcore.capture import failures, pod_processes
from omcore.capture.kinds.time.cpu import earlier_times, patch
from omcore.host.linux import syscalls
from omcore.host.linux.ptrace import SeizeError

_FURTHER_AT, _FIRST_ROWS = 16, 2


def patched(task: pod_processes.Task, known: patch.Symbols, former: list[int], check: patch.Check) -> int:
    """Return the address of our code in a stopped process, which gets it if need be; 0 if it cannot have it."""
    try:
        return patch.place_in(task.pid) or patch.install(task.pid, known, former, check)
    except (patch.Unknown, OSError, ValueError, SeizeError) as error:
        failures.log(f"the CPU clocks of {task.name} {task.pid} are not patched: {error}")
        return patch.place_in(task.pid)  # what has been patched before an error needs its table


def _head(pid: int, address: int) -> tuple[int, ...]:
    return earlier_times.HEAD.unpack(
        patch.read(pid, address, earlier_times.HEAD.size) or bytes(earlier_times.HEAD.size)
    )


def _put(pid: int, address: int, data: bytes) -> bool:
    return syscalls.transfer_memory("process_vm_writev", pid, address, ctypes.create_string_buffer(data, len(data)))


class ClockTable:
    """The table of a process.  It has no `rows` if it has no patch, or the table of the process that has forked it."""

    def __init__(self, pid: int) -> None:
        self._pid, self._further = pid, 0
        self._address = (place := patch.place_in(pid)) and place + patch.PAGE
        _, owner, further = _head(pid, self._address) if place else (0, 0, 0)
        self._data = b""
        if owner == pid and 0 <= further <= earlier_times.MOST_ROWS - _FIRST_ROWS:
            self._further = further
            self._data = patch.read(pid, self._row_at(0), (_FIRST_ROWS + further) * earlier_times.ROW.size)
        self.rows = earlier_times.unpack(self._data)

    def _row_at(self, index: int) -> int:
        return self._address + earlier_times.HEAD.size + index * earlier_times.ROW.size

    def set_child(self, child: int, times: earlier_times.Times) -> None:
        """Set the row of a child that has not been reaped.  The process may run, since it does not use that row yet."""
        which = earlier_times.key(earlier_times.CHILD, child)
        keys = [row[0] for row in earlier_times.ROW.iter_unpack(self._data)]
        index = keys.index(which) if which in keys else len(keys)
        if not keys or index >= earlier_times.MOST_ROWS:
            return
        if _put(self._pid, self._row_at(index), earlier_times.pack_row(which, times)) and index == len(keys):
            _put(self._pid, self._address + _FURTHER_AT, struct.pack("q", self._further + 1))


def replace(pid: int, place: int, rows: earlier_times.Rows) -> None:
    """Replace the table of a stopped process whose patch is at `place`."""
    address = place + patch.PAGE
    if not _put(pid, address, earlier_times.pack((_head(pid, address)[0] + 1) % 2**62, pid, rows)):
        failures.log(f"the CPU clocks of process {pid} go back: its table cannot be written")
