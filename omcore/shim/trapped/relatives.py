"""Decides which of a worker's calls on other processes its deputy makes: those that mean the rest of the job."""

from __future__ import annotations

import os

from omcore.capture import pod_processes
from omcore.shim.trapped.caller import DeputyCall, TrappedThread

_SIGINFO_BYTES = 128


class Relatives:
    """`group` is the process group that the worker's root has in its job.  In the pod it leads one of its own."""

    def __init__(self, root: int, group: int) -> None:
        self._root = root
        self.group = group

    def for_deputy(self, caller: TrappedThread) -> list[DeputyCall]:
        """Return the call that the deputy makes instead, or none; raises OSError."""
        name, (first, second, third) = caller.name, map(caller.signed, range(3))
        if name == "getppid":
            return [[name]] if caller.pid == self._root else []
        if name == "setpgid":
            if (first or caller.pid) != self._root or second not in (0, self._root) or self.group == self._root:
                return []
            self.group = self._root
            return [[name, 0, 0]]
        if name == "kill" and first <= 0:
            return [[name, first, second]] if self._is_group_in_job(caller, -first) else []
        if not _is_in_job(second if name.endswith("priority") else first):
            return []
        if name == "rt_sigqueueinfo":
            return [[name, first, second, caller.memory(caller.arguments[2], _SIGINFO_BYTES)]]
        return [[name, first, second, third]]

    def _is_group_in_job(self, caller: TrappedThread, group: int) -> bool:
        if group == 0:  # the deputy gets the signal too, and passes it on
            return self.group != self._root and os.getpgid(caller.thread) == self._root
        try:
            os.kill(-group, 0)
        except ProcessLookupError:
            return group != 1
        return False


def _is_in_job(pid: int) -> bool:
    return pid > 1 and (pid in pod_processes.OURS or not os.path.exists(f"/proc/{pid}"))
