"""Restores the signal actions and masks that a fault changed before the tracer could hide it.

If a thread blocks or ignores the signal of its fault, the kernel unblocks the signal and removes the handler of the
whole process.  It tells nobody what there was, so the actions are noted whenever a thread arrives or is born.
"""

from __future__ import annotations

from omcore.capture.tracing.agent import Agent
from omcore.host.linux import procfs, ptrace
from omcore.shim.processor.instructions import SIGILL, SIGSEGV

_OTHER_FAULTS = 1 << 6 | 1 << 7  # SIGBUS and SIGFPE: a thread that blocks these has blocked all signals
_ACTION_BYTES, _IGNORE, _SA_SIGINFO, _SA_RESETHAND = 32, 1, 4, 1 << 31


class Actions:
    """The actions for SIGILL and SIGSEGV in a job.  The methods take held threads, and raise SeizeError or OSError."""

    def __init__(self) -> None:
        self._processes: dict[int, int] = {}  # by thread
        self._masks: dict[int, int] = {}  # of threads that have not been traced from their birth
        self._noted: dict[int, dict[int, bytes]] = {}  # by process and signal

    def note(self, thread: int, arrives: bool) -> bool:
        """Record the SIGILL and SIGSEGV actions of a thread's process; True if that took injected system calls.

        `arrives`: all threads of the process are new to the tracer, not just this one.
        """
        status = procfs.status(thread)
        pid = self._processes[thread] = int(status["Tgid"])
        self._masks[thread] = ptrace.mask(thread) if arrives else 0
        if thread == pid:
            self._noted[pid] = {}
        numbers = [number for number in (SIGILL, SIGSEGV) if _is_set(status, number) and (thread == pid or not arrives)]
        for number in numbers:
            if any((action := _sigaction(thread, number))[:8]):
                self._noted.setdefault(pid, {})[number] = action
        return bool(numbers)

    def forget(self, thread: int) -> None:
        """Forget a thread that has ended."""
        for table in (self._processes, self._masks, self._noted):
            table.pop(thread, None)

    def repair(self, thread: int, number: int) -> None:
        """Restore the signal action and mask of a thread whose fault is suppressed."""
        noted = self._noted.get(self._processes.get(thread, 0), {})
        mask, bit = ptrace.mask(thread), 1 << number - 1
        blocked = mask & _OTHER_FAULTS == _OTHER_FAULTS or self._masks.get(thread) == mask | bit
        if not (blocked or number in noted) or _is_set(procfs.status(thread), number):
            return
        if action := noted.pop(number, b""):
            handler, flags = int.from_bytes(action[:8], "little"), int.from_bytes(action[8:16], "little")
            # The kernel leaves all but the handler.  So does signal(SIG_DFL), but that never has SA_SIGINFO.
            by_kernel = blocked or handler == _IGNORE or flags & (_SA_SIGINFO | _SA_RESETHAND) == _SA_SIGINFO
            if by_kernel and _sigaction(thread, number)[8:] == action[8:]:
                _sigaction(thread, number, action)
                noted[number], blocked = action, blocked or handler != _IGNORE
        if blocked:
            ptrace.mask(thread, mask | bit)


def _is_set(status: dict[str, str], number: int) -> bool:
    return bool((int(status["SigCgt"], 16) | int(status["SigIgn"], 16)) >> number - 1 & 1)


def _sigaction(thread: int, number: int, new: bytes = b"") -> bytes:
    with Agent(thread, thread) as agent:
        place = agent.argument(new.ljust(_ACTION_BYTES, b"\0"))
        agent.call("rt_sigaction", number, place if new else 0, place, 8)
        return agent.read(place, _ACTION_BYTES)
