"""Saves the CPU times of a tree's processes, and lets their restored copies continue from those."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial

from omcore.capture import pod_processes
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.kinds.time.cpu import counted, earlier_times, in_process, patch
from omcore.capture.stored import RelayEntry, Unsigned

Ticks = Callable[[], list[int]]

_IS_X86 = os.uname().machine == "x86_64"


_FORMER = RelayEntry("clock_functions", list[tuple[Unsigned]])


class CpuClocks(StateKind):
    """The CPU times and the peak memory of a tree's processes, of their threads and of their children."""

    def __init__(self, check: patch.Check, stat: counted.ReadStat, show: Callable[[int, Ticks], None]) -> None:
        """`show` adds a restored process's earlier times to its /proc/PID/stat."""
        self._check, self._stat, self._show = check, stat, show
        self._totals: dict[int, earlier_times.Rows] = {}
        self._former: list[int] = []
        self._tables: dict[int, earlier_times.Rows] = {}

    def save(self, tree: ProcessTree) -> None:
        """Add what each process has used on all nodes to relay.img."""
        found = counted.of_tree(tree.tasks, self._stat) if _IS_X86 else {}
        totals = ((pid, earlier_times.totals(rows, in_process.ClockTable(pid).rows)) for pid, rows in found.items())
        earlier_times.ENTRY.write(tree.saved, [row for pid, total in totals for row in earlier_times.save(pid, total)])

    def load(self, tree: ProcessTree) -> None:
        """Load the times from relay.img."""
        self._totals = earlier_times.load(earlier_times.ENTRY.read(tree.saved))
        self._former = [address for (address,) in _FORMER.read(tree.saved)]

    def go_on(self, found: list[pod_processes.Task]) -> None:
        """Let the clocks of the stopped copy continue; raises OSError.

        This changes its memory, so it follows the comparison.  A process that cannot be patched stays as it is.
        """
        known: patch.Symbols = {}
        saved = [task for task in found if task.pid in self._totals and _IS_X86]
        places = {task.pid: in_process.patched(task, known, self._former, self._check) for task in saved}
        for pid, rows in counted.of_tree(found, self._stat).items() if places else ():
            self._tables[pid] = earlier_times.following(self._totals.get(pid, {}), rows)
            if place := places.get(pid):
                in_process.replace(pid, place, self._tables[pid])
            self._show(pid, self.earlier_ticks(pid))

    def earlier_ticks(self, pid: int) -> Ticks:
        """Return a function for what the four CPU times in the kernel's /proc/PID/stat of a restored process lack."""
        return partial(_lacking_ticks, dict(self._tables.get(pid, {})))


def _lacking_ticks(rows: earlier_times.Rows) -> list[int]:
    own, reaped = (
        rows.get(earlier_times.key(kind), earlier_times.Times()) for kind in (earlier_times.OWN, earlier_times.REAPED)
    )
    for which, times in list(rows.items()):
        if which % earlier_times.KINDS == earlier_times.CHILD and not os.path.exists(
            f"/proc/{which // earlier_times.KINDS}"
        ):
            rows[earlier_times.key(earlier_times.REAPED)] = reaped = reaped.plus(times)
            del rows[which]  # its PID may be given again
    return [max(0, -(-one // counted.TICK)) for times in (own, reaped) for one in (times.user, times.system)]
