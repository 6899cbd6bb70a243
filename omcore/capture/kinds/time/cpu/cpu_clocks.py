"""Saves the CPU times of a tree's processes, and lets their restored copies continue from those."""

from __future__ import annotations

import ctypes
import os

from omcore.capture import failures, processes
from omcore.capture.kind import Kind, Tree
from omcore.capture.kinds.time.cpu import counted, patch, table
from omcore.host.linux import syscalls
from omcore.host.linux.ptrace import SeizeError

_IS_X86 = os.uname().machine == "x86_64"


class CpuClocks(Kind):
    """The CPU times and the peak memory of a tree's processes, of their threads and of their children."""

    def __init__(self, check: patch.Check) -> None:
        self._check = check
        self._totals: dict[int, table.Rows] = {}
        self._former: list[int] = []
        self._tables: dict[int, table.Rows] = {}

    def save(self, tree: Tree) -> None:
        """Add what each process has used on all nodes to relay.img."""
        found = counted.of_tree(tree.tasks, can_call=not tree.frozen) if _IS_X86 else {}
        totals = ((pid, table.totals(rows, _table_of(pid))) for pid, rows in found.items())
        tree.saved["cpu_times"] = [row for pid, total in totals for row in table.save(pid, total)]

    def load(self, tree: Tree) -> None:
        """Load the times from relay.img."""
        self._totals = table.load(tree.rows("cpu_times", table.SAVED))
        self._former = [address for (address,) in tree.rows("clock_functions", 1)]

    def go_on(self, found: list[processes.Task]) -> None:
        """Let the clocks of the stopped copy continue; raises OSError.

        This changes its memory, so it follows the comparison.  A process that cannot be patched stays as it is.
        """
        known: patch.Symbols = {}
        places = {task.pid: self._place(task, known) for task in found if task.pid in self._totals and _IS_X86}
        for pid, rows in counted.of_tree(found, can_call=True).items() if places else ():
            self._tables[pid] = table.following(self._totals.get(pid, {}), rows)
            if place := places.get(pid):
                _write(pid, place + patch.PAGE, self._tables[pid])

    def earlier_ticks(self, pid: int) -> list[int]:
        """Return what the four CPU times in /proc/PID/stat of a restored process lack."""
        rows = (self._tables.get(pid, {}).get(table.key(kind), table.Times()) for kind in (table.OWN, table.REAPED))
        return [max(0, one // counted.TICK) for times in rows for one in (times.user, times.system)]

    def _place(self, task: processes.Task, known: patch.Symbols) -> int:
        try:
            return patch.place_in(task.pid) or patch.install(task.pid, known, self._former, self._check)
        except (patch.Unknown, OSError, ValueError, SeizeError) as error:
            failures.log(f"the CPU clocks of {task.name} {task.pid} start again: {error}")
            return patch.place_in(task.pid)  # what has been patched before an error needs its table


def _head(pid: int, address: int) -> tuple[int, ...]:
    return table.HEAD.unpack(patch.read(pid, address, table.HEAD.size) or bytes(table.HEAD.size))


def _table_of(pid: int) -> table.Rows:
    """Return the table of a process; nothing if it has none, or that of the process which has forked it."""
    if not (place := patch.place_in(pid)):
        return {}
    _, owner, further = _head(pid, place + patch.PAGE)
    if owner != pid or not 0 <= further <= table.MOST_ROWS - 2:
        return {}
    return table.unpack(patch.read(pid, place + patch.PAGE + table.HEAD.size, (2 + further) * table.ROW.size))


def _write(pid: int, address: int, rows: table.Rows) -> None:
    data = table.pack((_head(pid, address)[0] + 1) % 2**62, pid, rows)
    if not syscalls.transfer_memory("process_vm_writev", pid, address, ctypes.create_string_buffer(data, len(data))):
        failures.log(f"the CPU clocks of process {pid} go back: its table cannot be written")
