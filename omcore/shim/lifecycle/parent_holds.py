"""The shim's side of `leaving/parent_hold.py`: holds a traced job while a part's CRIU lets go of the part."""

from __future__ import annotations

import contextlib
import os

from omcore.capture import pod_processes
from omcore.capture.failures import Refused
from omcore.capture.tracing import stops
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.host.linux import syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import ThreadHold
from omcore.shim.leaving.parent_hold import DONE, PID
from omcore.shim.lifecycle.job import Job
from omcore.shim.lifecycle.stopping import HeldJob


class ParentHolds:
    """The sockets of the processes that save parts.  Call `serve` for each of `lines` that is readable."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self.lines: set[int] = set()

    def new_line(self) -> int:
        """Return the other end of a new socket."""
        ours, theirs = syscalls.socketpair(packets=True)
        self.lines.add(ours)
        return theirs

    def serve(self, line: int) -> None:
        """Carry out one hold.  This blocks until the other side ends it, or dies."""
        with contextlib.suppress(ConnectionError):
            if request := os.read(line, PID.size):
                os.write(line, self._hold(line, *PID.unpack(request)))
                return
        self.lines.remove(line)
        os.close(line)

    def _hold(self, line: int, parent: int) -> bytes:
        news = stops.ChildNews(pod_processes.tasks())
        held = HeldJob(self._job, Waits(pod_processes.pids(), self._job.clock()))
        with ThreadHold() as untraced:
            try:
                held.take()
                if parent not in self._job.tracer.threads:  # it was left to a debugger
                    untraced.take(lambda: [parent])
                os.write(line, DONE)
                os.read(line, len(DONE))
                with contextlib.suppress(SeizeError, OSError):  # it was killed
                    stops.drop_stop_report(parent, [], news)
            except (Refused, SeizeError) as error:
                return str(error).encode()
            finally:
                stops.all_wait_on(untraced.threads, held.waits)
                held.release()
        return DONE
