"""Continues the system calls that were interrupted only because their thread is traced.

The kernel discards an ignored signal at once, unless a tracer may want to see it.  Then the end of a child or a new
window size makes epoll_wait() fail with EINTR, and cuts a large write short.
"""

from __future__ import annotations

import time

from omcore.capture import pod_processes
from omcore.capture.tracing import interrupted_calls, short_calls
from omcore.capture.tracing.detours import ARGUMENTS, Detours
from omcore.host.linux import ptrace

_X86 = ptrace.MACHINES["x86_64"]
_EINTR, _NO_CALL, _MILLISECOND = 2**64 - 4, 2**64 - 1, 10**6


class WokenCalls:
    """Restarts interrupted calls.  Their start is unknown, so a timeout counts from the first interruption."""

    def __init__(self) -> None:
        self._waits: dict[int, tuple[interrupted_calls.Call, interrupted_calls.Call, int]] = {}  # ours, its own, end

    def forget(self, thread: int) -> None:
        """Forget a thread that has ended."""
        self._waits.pop(thread, None)

    def mend(self, thread: int, signal: int = 0) -> bool:
        """Resume a system call that was interrupted only by a ptrace stop, or by a signal that the thread ignores.

        Returns True if the call was resumed; the signal must then be dropped.  Raises SeizeError or OSError.
        """
        now = ptrace.registers(thread, _X86)
        if (number := _X86.get(now, "asked")) == _NO_CALL:
            return False
        result, pc, rcx, *arguments = (_X86.get(now, name) for name in ("result", "pc", "rcx", *ARGUMENTS))
        failed = result == _EINTR and interrupted_calls.fails_after_stop(number, arguments)
        if not (failed or short_calls.is_short(thread, number, arguments, result, pc, rcx)):
            return False
        if signal and not pod_processes.ignores(thread, signal):
            return False
        if failed:
            Detours().restart(thread, now, number, self._again(thread, (number, arguments)))
        else:
            short_calls.finish(thread, number, arguments, now)
        return True

    def _again(self, thread: int, call: interrupted_calls.Call) -> interrupted_calls.Call:
        now = time.monotonic_ns()
        if thread in self._waits and self._waits[thread][0] == call:
            _, call, end = self._waits[thread]
        elif (length := interrupted_calls.timeout_of(thread, *call)) is None:
            return call
        else:
            end = now + length
        ours = interrupted_calls.shortened(thread, *call, max(0, end - now))
        if ours == call:  # it must differ from the program's next call
            ours = interrupted_calls.shortened(thread, *call, max(0, end - now) + _MILLISECOND)
        self._waits[thread] = ours, call, end
        return ours
