"""Holds a stopped copy by ptrace, so that only an engine's order can resume it.

SIGSTOP alone is not enough.  Anybody may send SIGCONT, and the kernel does so itself when a stopped process group
becomes orphaned.  One process killed for lack of memory could thus wake the others while the job runs elsewhere.  A
traced process stays stopped, and its tracer learns of its death and can discard the incomplete copy.
"""

from __future__ import annotations

import os
import time

from omcore.linux import ptrace
from omcore.shim import processes

_STOPS_S = 2.0


class Hold:
    """The threads that the shim traces; must be empty before a dump, because CRIU has to trace them itself."""

    def __init__(self) -> None:
        self.threads: list[int] = []
        self.pids: list[int] = []

    def take(self, found: list[processes.Task]) -> None:
        """Hold all threads of these stopped processes; one that has ended, or that we may not trace, is left out."""
        for task in found:
            if task.state in "ZX":
                continue
            self.pids.append(task.pid)
            try:
                names = os.listdir(f"/proc/{task.pid}/task")
            except FileNotFoundError:
                continue
            for name in names:
                try:
                    ptrace.hold(int(name))
                except ptrace.SeizeError:
                    continue
                self.threads.append(int(name))

    def leave(self) -> None:
        """Release the threads and leave them stopped, even those that got a SIGCONT meanwhile."""
        if self.threads:
            processes.stop(self.pids)
        for thread in self.threads:
            _release(thread)
        self.threads, self.pids = [], []


def _release(thread: int) -> None:
    until = time.monotonic() + _STOPS_S
    while os.path.exists(f"/proc/{thread}") and time.monotonic() < until:
        try:
            ptrace.release(thread)
        except ptrace.SeizeError:
            time.sleep(0.0005)  # it was on its way to a stop when it was taken
        else:
            return
