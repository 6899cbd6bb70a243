"""Holds the parent of a tree for a moment, so that it does not see its child stop.

In a traced job only the shim can do that.  The process that saves a part then asks it, over a socket.
"""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.tracing import interrupted_calls, stops
from omcore.capture.tracing.stops import ChildNews
from omcore.host.linux.ptrace import SeizeError
from omcore.host.linux.thread_hold import ThreadHold

Tasks = Callable[[], list[pod_processes.Task]]
PID = struct.Struct("i")
"""Asks the shim for a hold."""
DONE = b"."
"""The shim's answer, unless that is the text of an error.  It also asks for the end of the hold."""
_LONGEST_ANSWER = 4096


class ParentHold:
    """The hold of one parent.  `shim` is the socket to its tracer; -1 if it has none."""

    def __init__(self, pid: int, within_s: float, around: Tasks, shim: int) -> None:
        self.held_s = 0.0
        self._pid, self._within_s, self._around, self._shim = pid, within_s, around, shim
        self._hold, self._news = ThreadHold(), ChildNews()
        self._is_held_by_shim = False
        self._since = 0.0

    def hold(self) -> None:
        """Hold the parent, unless that is process 1; raises SeizeError."""
        self._news, self._since = ChildNews(self._around()), time.monotonic()
        if self._pid <= 1 or self._is_held_by_shim:
            return
        if self._shim < 0:
            self._hold.take(lambda: [self._pid], self._within_s)
        else:
            self._ask(PID.pack(self._pid))
            self._is_held_by_shim = True

    def release(self) -> None:
        """Let the parent run again, without a trace of the stop."""
        try:
            forget_stops(self._hold, [], interrupted_calls.Waits(), self._news)
        finally:
            self._hold.release()
        if self._is_held_by_shim:
            self._is_held_by_shim = False
            self._ask(DONE)
        self.held_s = time.monotonic() - self._since

    def _ask(self, request: bytes) -> None:
        os.write(self._shim, request)
        if (answer := os.read(self._shim, _LONGEST_ANSWER)) != DONE:
            raise SeizeError(answer.decode(errors="replace"))


def forget_stops(hold: ThreadHold, asleep: list[int], waits: interrupted_calls.Waits, news: ChildNews) -> None:
    """Hide from the traced threads that they or their children were stopped."""
    for tid, pid in hold.threads.items():
        try:
            stops.forget_held(tid, pid, asleep, waits, news)
        except SeizeError, OSError:
            continue  # it has ended
