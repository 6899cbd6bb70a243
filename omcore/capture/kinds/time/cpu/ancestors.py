"""Gives the processes above a deputy the CPU time that its part has used elsewhere.

The kernel would give them only the deputy's own.  So they get the patch when the part leaves.  Just before the deputy
ends, each gets the difference in the row of its child on the way there.
"""

from __future__ import annotations

from omcore.capture import failures, pod_processes
from omcore.capture.kinds.time.cpu import earlier_times, in_process, patch
from omcore.capture.kinds.time.cpu.counted import TICK
from omcore.host.linux import procfs

_TIMES = 14  # the first of four fields of proc_pid_stat(5)


def _above(pid: int) -> list[tuple[pod_processes.Task, int]]:
    """Return the job's processes above one, nearest first, each with its child on the way; raises OSError."""
    found = []
    while (parent := _unedited(pid).ppid) > 1:
        found.append((_unedited(parent), pid))
        pid = parent
    return found


def _unedited(pid: int) -> pod_processes.Task:
    return procfs.stat(f"{pid}/task/{pid}")  # the thread that serves the edited files must not open one


class Ancestors:
    """Patches the processes above deputies."""

    def __init__(self, check: patch.Check) -> None:
        self._check = check
        self._unfit: set[tuple[int, int]] = set()  # by PID and start

    def unprepared(self, deputies: list[int]) -> list[pod_processes.Task]:
        """Return the processes above these deputies that need `prepare`."""
        found: dict[int, pod_processes.Task] = {}
        for deputy in deputies:
            try:
                found |= {task.pid: task for task, _ in _above(deputy)}
            except OSError:
                continue  # it has ended
        return [task for task in found.values() if (task.pid, task.start) not in self._unfit and _lacks_table(task)]

    def prepare(self, deputies: list[int]) -> None:
        """Give each of those an empty table.  The job must be stopped."""
        known: patch.Symbols = {}
        for task in self.unprepared(deputies):
            if place := in_process.patched(task, known, [], self._check):
                in_process.replace(task.pid, place, {})
            else:
                self._unfit.add((task.pid, task.start))


def _lacks_table(task: pod_processes.Task) -> bool:
    try:
        return not task.ended and not in_process.ClockTable(task.pid).rows
    except OSError:
        return False


def credit(deputy: procfs.Stat, ticks: list[int], peak_kib: int) -> None:
    """Let a deputy count with these four CPU times once it is reaped.  A second call adds nothing."""
    try:
        tables = [(in_process.ClockTable(task.pid), child) for task, child in _above(deputy.pid)]
    except OSError as error:
        failures.log(f"the parent of part {deputy.pid} lacks its CPU time: {error}")
        return
    if not tables or not tables[0][0].rows:
        return
    lacking = [(one - deputy.field(_TIMES + at)) * TICK for at, one in enumerate(ticks)]
    given = tables[0][0].rows.get(earlier_times.key(earlier_times.CHILD, deputy.pid), earlier_times.Times())
    user, system = sum(lacking[0::2]) - given.user, sum(lacking[1::2]) - given.system
    more = earlier_times.Times(user=max(0, user), system=max(0, system), peak=peak_kib)
    for one, child in tables:
        one.set_child(
            child, one.rows.get(earlier_times.key(earlier_times.CHILD, child), earlier_times.Times()).plus(more)
        )
