"""A trapped call that can be answered later, whether its thread has stopped for the tracer or has notified the shim."""

from __future__ import annotations

import contextlib
import errno

from omcore.host.linux import ptrace
from omcore.host.linux.call_trap import RESTART, TrappedCall
from omcore.shim.trapped.caller import Caller, TrappedThread

_ALWAYS_RESTART = 513  # ERESTARTNOINTR


class StoppedCall:
    """The call of a thread that has stopped for the tracer, which resumes it once the call `is_finished`."""

    def __init__(self, caller: TrappedThread) -> None:
        self.caller = caller
        self.pid, self.number, self.arguments = caller.thread, caller.number, caller.arguments
        self.is_finished = self.is_postponed = False
        self.is_interrupted = False  # the handler of a signal decides whether it fails or is made again
        self._result: int | None = None

    def answer(self, result: int) -> None:
        """Make the call return `result` without executing it."""
        self.is_interrupted = result == -RESTART
        self._result = -errno.EINTR if self.is_interrupted else result

    def finish(self) -> None:
        """Let the thread go on; the kernel executes its call unless it is answered."""
        self.is_finished = True
        if self._result is not None:
            with contextlib.suppress(ptrace.SeizeError):  # it was killed
                self.caller.answer(self._result)

    def postpone(self) -> bool:
        """Put the thread back in front of its call."""
        self.is_finished = self.is_postponed = True
        with contextlib.suppress(ptrace.SeizeError):
            self.caller.postpone()
        return True


class NotifiedCall:
    """The call of a thread that has the second filter of `debugged.py`."""

    def __init__(self, call: TrappedCall, names: dict[int, str]) -> None:
        self.caller = Caller(call.pid, call.number, call.arguments, names)
        self.pid, self.number, self.arguments = call.pid, call.number, call.arguments
        self.answer, self.finish = call.answer, call.finish
        self._call = call

    @property
    def is_finished(self) -> bool:
        """Whether the thread has left the call, also for a signal."""
        return not self._call.is_waiting

    def postpone(self) -> bool:
        """Have the thread stop for the tracer, and then make its call again.  False if a debugger traces it."""
        try:
            if not ptrace.try_interrupt(self.pid):
                ptrace.hold(self.pid)
        except ptrace.SeizeError:
            return False
        self.answer(-_ALWAYS_RESTART)  # without a stop that is due, the program would get this number
        self.finish()
        return True
