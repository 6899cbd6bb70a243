"""Signals the processes of a job that have left its root's process group, as under `timeout` or `setsid`."""

from __future__ import annotations

import os
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.common import batch_steps

_STOPS = (19, 20, 21, 22)


class OtherGroups:
    """The process groups of one job, except its root's."""

    def __init__(self) -> None:
        self._stopped = False

    def signal(self, tasks: Callable[[], list[pod_processes.Task]], root: int, to_root: int, number: int) -> None:
        """Send the signal `number`, unless it is 0.  `to_root` is the one that the root's group gets."""
        if self._stopped and to_root == pod_processes.SIGCONT:
            number = to_root  # `fg` must continue what `omview kill -s STOP` has stopped
        if not number:
            return
        self._stopped = number in _STOPS or (self._stopped and number != pod_processes.SIGCONT)
        found = tasks()
        of_root = next((task.pgid for task in found if task.pid == root), None)
        found = [task for task in found if task.pgid != of_root and not pod_processes.is_fork_of_shim(task.pid)]
        _signal_groups(found, number)


def signal_steps(tasks: list[pod_processes.Task], number: int) -> bool:
    """Signal the tasks that `srun` has started, and their descendants.  Return False if the job has no script."""
    if (pids := batch_steps.task_pids()) is None:
        return False
    found = []
    for task in reversed(pod_processes.leaves_first(tasks)):
        if task.pgid in pids or task.ppid in pids:
            pids.add(task.pid)
            found.append(task)
    _signal_groups(found, number)
    return True


def _signal_groups(tasks: list[pod_processes.Task], number: int) -> None:
    """Signal whole groups, so that a child that is just being forked gets it too; but never the shim's."""
    ours = (0, 1, os.getpgrp())
    for target in {task.pid if task.pgid in ours else -task.pgid for task in tasks}:
        try:
            os.kill(target, number)
        except ProcessLookupError, PermissionError:
            continue  # it has ended
