"""Lets the kernel restart a forwarded call after a signal, as it does for a real pipe or semaphore.

FUSE can only say EINTR.  That is wrong after a stop and for a handler with SA_RESTART.  So the thread is traced from
just before the reply until it is about to take its signal, and gets the kernel's own code for "may be restarted".
A worker whose calls are trapped has a tracer already, which the server asks to do that (`errands.py`).
"""

from __future__ import annotations

import errno
import os

from omcore.forwarding.holdings import MACHINE
from omcore.host.linux import ptrace, syscalls

_X86 = ptrace.MACHINES[MACHINE]
_INTERRUPTED = 2**64 - errno.EINTR
RESTART, ALWAYS, UNLESS_HANDLED = 2**64 - 512, 2**64 - 513, 2**64 - 514  # ERESTARTSYS, ERESTARTNOINTR, ERESTARTNOHAND


def restart(thread: int, code: int) -> None:
    """Put `code` in the place of the EINTR with which a stopped thread's call has ended; raises SeizeError."""
    registers = ptrace.registers(thread, _X86)
    if _X86.get(registers, "result") == _INTERRUPTED:
        ptrace.set_registers(thread, _X86.put(registers, result=code))


class Restarts:
    """Tracks the threads that are traced so that their interrupted FUSE call can be restarted."""

    def __init__(self) -> None:
        self.coming: dict[int, int] = {}

    def begin(self, thread: int, code: int) -> None:
        """Trace a thread to restart its call; call before the FUSE reply.  A thread under a debugger gets EINTR."""
        try:
            ptrace.hold(thread)
        except ptrace.SeizeError:
            return
        self.coming[thread] = code

    def hear(self, children: int) -> None:
        """Restart the calls of the threads that have stopped; call when `syscalls.watch_children` is readable."""
        syscalls.heard(children)
        try:
            while (seen := os.waitpid(-1, os.WNOHANG | ptrace.WALL))[0]:
                self._finish(*seen)
        except ChildProcessError:
            return

    def _finish(self, thread: int, status: int) -> None:
        code = self.coming.pop(thread, RESTART)
        try:
            restart(thread, code)
        except ptrace.SeizeError:
            return  # it has ended
        ptrace.let_go_with(thread, status)
