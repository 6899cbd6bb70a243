"""Lets a process with trapped calls be traced by a debugger or a sanitizer, although a thread can have only one tracer.

A filter cannot be removed.  So the process gets a second one, which takes precedence, and notifies the shim instead of
stopping for it.  The shim lets all those calls run, and needs to trace neither the process nor its future children.
"""

from __future__ import annotations

import os
import select

from omcore.capture import pod_processes
from omcore.capture.tracing.agent import Agent
from omcore.host.linux import call_trap, procfs, ptrace
from omcore.shim.trapped import call_filter
from omcore.shim.trapped.caller import TrappedThread

_TRACE_ME, _ATTACH = 0, 16


class Debugged:
    """The processes that the shim gives up.  `ready` becomes readable when `serve` has work."""

    def __init__(self, second_filter: bytes, ready: select.epoll) -> None:
        self._second_filter, self._ready = second_filter, ready
        self._filtered: dict[int, bool] = {}  # by process: whether it has the second filter yet
        self._failed: set[int] = set()

    def in_the_way(self, caller: TrappedThread) -> list[int]:
        """Return the threads that the shim must stop tracing before this call."""
        request = caller.arguments[0] if caller.name == "ptrace" else _TRACE_ME
        if request not in (_TRACE_ME, _ATTACH, ptrace.SEIZE):
            return []
        target = procfs.status_or_empty(caller.thread if request == _TRACE_ME else caller.signed(1))
        if target.get("TracerPid") != "1" or (pid := int(target["Tgid"])) in self._failed:
            return []
        self._filtered[pid] = target["Seccomp_filters"] != "1" and self._filtered.get(pid, False)
        return procfs.threads(pid)

    def prepare(self, thread: int) -> bool:
        """Make a held thread fit to run without its tracer; False if that is not possible."""
        pid = int(procfs.status(thread)["Tgid"])
        if not self._filtered.get(pid) and pid not in self._failed:
            try:
                with Agent(thread, thread) as agent:
                    fd = call_filter.install(agent, self._second_filter, listens=True)
                    self._ready.register(pod_processes.borrow(pid, fd), select.POLLIN)
                self._filtered[pid] = True
            except ptrace.SeizeError, ValueError:  # the latter if it has just been killed
                self._failed.add(pid)
        return pid not in self._failed

    def serve(self, fd: int) -> None:
        """Let the call run of which this descriptor notifies."""
        try:
            if call := call_trap.take(fd):
                call.finish()
        except EOFError:
            self._ready.unregister(fd)
            os.close(fd)
