"""Keeps a job from running once its lease has expired; see `omcore.leases`.

The engine writes the deadline into the pod's lock file, so that it arrives even while the shim's main loop hangs on a
file server.  That loop freezes the job exactly.  If it fails to, a thread stops the job with a plain SIGSTOP.
The shim notes in the same file since when the job stands, so that an old copy can be shown to have done no harm.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable

from omcore.capture import failures
from omcore.capture.pod_processes import SIGCONT, SIGSTOP
from omcore.common.writing import write_all
from omcore.host.linux.kernel import thread_starter

NONE, EXPIRED, OBSOLETE, FOREVER = 0, 1, 2, 1 << 62
"""Deadlines with a meaning of their own.  A pod whose copy is `OBSOLETE` ends."""
LOOK_S, GRACE_S = 0.5, 1.5
"""The deadline is read this often.  The main loop has this long to freeze the job."""
_WAIT_S = 0.05
_OFFSET, _STANDS_AT, _BYTES = 8, 16, 8


def now_ns() -> int:
    """Return the time in which deadlines are given.  It includes the time for which the machine has slept."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def write_deadline(lock: int, deadline_ns: int) -> None:
    """Put a deadline into a pod's open lock file; raises OSError."""
    write_all(lock, deadline_ns.to_bytes(_BYTES, "little"), _OFFSET)


def read_deadline(lock: int) -> int:
    """Return the deadline in a pod's open lock file, or `NONE`."""
    return _read(lock, _OFFSET)


def read_standstill(lock: int) -> int:
    """Return since when the job of a pod's open lock file has stood for want of a lease; 0 if it may be running."""
    return _read(lock, _STANDS_AT)


def _read(lock: int, offset: int) -> int:
    before = None
    while (data := os.pread(lock, _BYTES, offset)) != before:  # a read may see half of a write
        before = data
    return int.from_bytes(data, "little")


class Lease:
    """The deadline of a pod's job.  `stands` returns whether all of the job is stopped, or none of it is there."""

    def __init__(self, lock: int, stands: Callable[[], bool]) -> None:
        self._lock, self._stands = lock, stands
        self.guarded = False  # the job has a lease, although that may be `FOREVER`
        self.stopped_plainly = False
        self._noted = False

    def begin(self) -> None:
        """Guard the job from now on, if it has a lease.  Call this before it runs."""
        if not self.guarded and read_deadline(self._lock) != NONE:
            self.guarded = True
            try:
                thread_starter.start(self._guard)
            except RuntimeError as error:  # at a limit of tasks; the main loop still freezes the job
                failures.report(error)

    def overdue_s(self) -> float:
        """Return how long ago the lease has expired; negative while it holds."""
        deadline = read_deadline(self._lock) if self.guarded else FOREVER
        if deadline == OBSOLETE:
            os._exit(1)  # the kernel kills the job with PID 1
        return (now_ns() - deadline) / 1e9

    @property
    def expired(self) -> bool:
        """Whether the job must not run now."""
        return self.guarded and self.overdue_s() >= 0

    def wait(self) -> None:
        """Block until the job, which must be stopped or yet to start, may run."""
        self.begin()
        pause = 0.001
        while self.expired:
            self._note_standstill(True)
            time.sleep(pause := min(2 * pause, _WAIT_S))
        self._note_standstill(False)

    def _note_standstill(self, stands: bool) -> None:
        if stands != self._noted:
            self._noted = stands
            with contextlib.suppress(OSError):  # its page is there, since it holds the deadline
                write_all(self._lock, (now_ns() * stands).to_bytes(_BYTES, "little"), _STANDS_AT)

    def stop_plainly(self) -> None:
        """Stop all other processes of the pod in a way that they may notice."""
        self.stopped_plainly = True
        _signal_all(SIGSTOP)
        self._note_standstill(True)

    def continue_plainly(self, stays_stopped: bool) -> None:
        """Undo `stop_plainly`.  `stays_stopped`: its user had stopped the job before."""
        self.stopped_plainly = False
        self._note_standstill(False)
        if not stays_stopped:
            _signal_all(SIGCONT)

    def _guard(self) -> None:
        while True:
            time.sleep(LOOK_S)
            if self.overdue_s() >= GRACE_S and not self._stands():
                self.stop_plainly()  # again and again, because anybody may send SIGCONT


def _signal_all(number: int) -> None:
    try:
        os.kill(-1, number)
    except ProcessLookupError, PermissionError:
        return
