"""Holds a running job by ptrace, so that all can be read that SIGSTOP would hide or change.

SIGSTOP hides which processes were stopped before, discards a pending SIGCONT, and overwrites what wait() has yet to
report.  A tracer's stop does none of that.  The job then passes from that stop to SIGSTOP without running in between.
"""

from __future__ import annotations

import os
import time

from omcore.capture import pod_processes
from omcore.capture.failures import Refused
from omcore.capture.pod_processes import SIGCONT, SIGSTOP
from omcore.capture.tracing import holding, stops
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import ThreadHold
from omcore.shim.lifecycle.job import Job

_SIGTRAP = 5
_HOLDS_S, _PAUSE_S = 5.0, 0.0005


class HeldJob:
    """One hold of a job, by its tracer if it has one.  `waits` are the calls that the hold interrupts."""

    def __init__(self, job: Job, waits: Waits) -> None:
        self.waits = waits
        self._job, self._traced = job, bool(job.tracer.traced)
        self._own = ThreadHold()
        self._hold = job.tracer if self._traced else self._own

    def take(self) -> list[pod_processes.Task]:
        """Hold the job at a moment at which no process is stopping or continuing, and return its tasks.

        Only the stopped ones have the state "T".  Raises Refused or SeizeError, after which `release` must be called.
        """
        until = time.monotonic() + _HOLDS_S
        while True:
            if self._traced:
                self._take_traced()
            else:
                self._own.take(_not_stopped, _HOLDS_S)
                _pass_on_ends()
            if self._job.phase != "running":
                raise Refused("the job has just ended")
            self.waits.confirm()
            if not any(map(self._is_changing, self._hold.threads.items())):
                return self._job.tracer.as_untraced(pod_processes.tasks())
            if time.monotonic() > until:
                raise SeizeError("its processes stop and continue all the time")
            self.release()
            time.sleep(_PAUSE_S)
            if self._traced:
                self._job.tracer.let_run(_PAUSE_S)
            self.waits = Waits(pod_processes.pids(), self._job.clock(), self.waits.lasting())

    def _take_traced(self) -> None:
        try:
            self._job.tracer.take(pod_processes.pids)
        except SeizeError as error:
            if self._job.forwarder.pid:
                raise Refused.for_now("it waits for an answer from its job") from error
            raise

    def _is_changing(self, held: tuple[int, int]) -> bool:
        thread, pid = held
        try:
            pending = {one[0] for one in ptrace.waiting(thread, own=True)}
            pending.update(one[0] for one in (ptrace.waiting(thread) if thread == pid else ()))
            stopped = ptrace.signal_of(thread)[0] != _SIGTRAP
        except SeizeError:
            return False  # it was killed
        if not self._traced:
            return stopped or SIGSTOP in pending
        known = self._job.tracer.stopped
        if (thread in known) != (pid in known):
            return pid in self._hold.threads
        return SIGCONT in pending if thread in known else SIGSTOP in pending

    def release(self) -> None:
        """Let the threads that are still held run again."""
        try:
            stops.all_wait_on(self._hold.threads, self.waits)
        finally:
            self._hold.release()

    def hand_over(self) -> None:
        """Leave the held job stopped by SIGSTOP, and traced by nobody."""
        if self._traced:
            self._job.tracer.hand_over()
            stops.stop_job()  # debuggers, which were not traced
        else:
            holding.leave_stopped(self._own.threads)
            self._own.threads = {}


def _not_stopped() -> list[int]:
    """Return the living processes that have a thread which no signal has stopped.

    Parents come first, because one that waits in vfork() cannot stop while its child is held.
    """
    living = [task for task in reversed(pod_processes.leaves_first(pod_processes.tasks())) if not task.ended]
    return [
        task.pid
        for task in living
        if task.state != "T" or any(procfs.state(thread) not in "TZX" for thread in procfs.threads(task.pid))
    ]


def _pass_on_ends() -> None:
    """Collect the processes that ended as we took hold of them.  Only then do their parents get SIGCHLD."""
    for task in pod_processes.tasks():
        if task.ended and task.ppid > 1:
            try:
                os.waitpid(task.pid, os.WNOHANG | ptrace.WALL)
            except ChildProcessError:
                continue  # we do not trace it
