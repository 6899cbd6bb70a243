"""Lets a process with trapped calls be traced by somebody else, although a thread can have only one tracer.

That is a debugger, a sanitizer, or the CRIU that saves a part.  A filter cannot be removed.  So the process gets a
second one, which takes precedence, and notifies the shim instead of stopping for it.  The shim then needs to trace
neither the process nor its future children.
"""

from __future__ import annotations

import errno
import os
import select
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.tracing.agent import Agent, CallFailed
from omcore.host.linux import call_trap, procfs, ptrace
from omcore.shim.trapped import call_filter
from omcore.shim.trapped.caller import Caller

_TRACE_ME, _ATTACH = 0, 16


class Debugged:
    """The processes that the shim gives up.  `ready` becomes readable when `take` has a call."""

    def __init__(self, second_filter: Callable[[], bytes], ready: select.epoll) -> None:
        self._second_filter, self._ready = second_filter, ready
        self._listeners: set[int] = set()
        self._filtered: set[int] = set()  # the processes that we have given it; their children have it too
        self._failed: set[int] = set()
        self._due: set[int] = set()  # the threads to give up at their next stop

    @property
    def is_in_use(self) -> bool:
        """Whether any process has the second filter."""
        return bool(self._listeners)

    def make_way(self, caller: Caller) -> bool:
        """Stop the threads that the shim must cease to trace before this call; return whether it must wait for that."""
        request = caller.arguments[0] if caller.name == "ptrace" else _TRACE_ME
        if request not in (_TRACE_ME, _ATTACH, ptrace.SEIZE):
            return False
        target = procfs.status_or_empty(caller.thread if request == _TRACE_ME else caller.signed(1))
        if target.get("TracerPid") != "1" or (pid := int(target["Tgid"])) in self._failed:
            return False
        threads = procfs.threads(pid)
        self._due.update(filter(ptrace.try_interrupt, threads))
        return bool(threads)

    def is_due(self, thread: int) -> bool:
        """Return whether a thread is to be given up at its next stop."""
        return thread in self._due

    def gives_up(self, thread: int) -> bool:
        """Return whether the tracer must let go of this held thread now."""
        if thread not in self._due:
            return False
        self._due.remove(thread)
        return self.prepare(thread)

    def ended(self, thread: int) -> None:
        """Forget a thread that has ended."""
        self._due.discard(thread)

    def prepare(self, thread: int) -> bool:
        """Make a held thread fit to run without its tracer; False if that is not possible."""
        pid = int(procfs.status(thread)["Tgid"])
        if pid in self._failed:
            return False
        try:
            with Agent(thread, thread) as agent:
                listener = pod_processes.borrow(pid, call_filter.install(agent, self._second_filter(), listens=True))
                self._ready.register(listener, select.POLLIN)
            self._listeners.add(listener)
            self._filtered.add(pid)
        except (ptrace.SeizeError, ValueError) as error:  # the latter if it has just been killed
            has_listener = isinstance(error, CallFailed) and error.errno == errno.EBUSY
            if not (has_listener and (pid in self._filtered or pod_processes.has_only_own_filters())):
                self._failed.add(pid)
        return pid not in self._failed

    def take(self, listener: int) -> call_trap.TrappedCall | None:
        """Return the call of which this descriptor notifies, if any."""
        try:
            return call_trap.take(listener)
        except EOFError:
            self._ready.unregister(listener)
            self._listeners.discard(listener)
            os.close(listener)
            return None
