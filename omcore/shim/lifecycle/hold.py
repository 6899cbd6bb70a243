"""Holds a stopped copy by ptrace, so that only an engine can resume it.

SIGSTOP alone is not enough.  Anybody may send SIGCONT, and the kernel does so itself when a stopped process group
becomes orphaned.  One process killed for lack of memory could thus wake the others while the job runs elsewhere.  A
traced process stays stopped, and its tracer learns of its death and can discard the incomplete copy.
"""

from __future__ import annotations

from omcore.capture import pod_processes
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import ThreadHold


class Hold:
    """The threads that the shim traces; must be empty before a dump, because CRIU has to trace them itself."""

    def __init__(self) -> None:
        self._hold = ThreadHold()

    @property
    def threads(self) -> dict[int, int]:
        """The process of each held thread."""
        return self._hold.threads

    def take(self, found: list[pod_processes.Task]) -> None:
        """Hold all threads of these stopped processes; one that has ended, or that we may not trace, is left out."""
        for task in found:
            try:
                self._hold.take_stopped([task.pid])
            except SeizeError:
                continue

    def leave(self) -> None:
        """Release the threads and leave them stopped, even those that got a SIGCONT meanwhile."""
        pod_processes.stop(sorted(set(self.threads.values())))
        self._hold.release()
