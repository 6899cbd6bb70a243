"""Intercepts selected system calls of a process with seccomp user notification."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import select
import struct
from typing import Protocol

from omcore.common.libc import checked, libc
from omcore.host.linux import seccomp
from omcore.host.linux.call_numbers import NATIVE

_NUMBERS: dict[str, int] = {
    name: NATIVE[name] for name in ("seccomp", "ioctl", "openat", "linkat", "capget", "ptrace") if name in NATIVE
}
_AT_FDCWD, _PTRACE_DETACH = 2**32 - 100, 17
_READS_BELOW_A_DESCRIPTOR = [
    [directory, seccomp.equal(2, flags)]
    for directory in (seccomp.within(0, 0, _AT_FDCWD - 1), seccomp.within(0, _AT_FDCWD + 1))
    for flags in (os.O_RDONLY, os.O_PATH)
]
_RECEIVE, _SEND, _ADD_FD, _CONTINUE = 0xC0502100, 0xC0182101, 0x40182103, 1
RESTART = 512
"""ERESTARTSYS as an answer: the handler of the caller's pending signal decides between EINTR and a new call."""
_IS_VALID = 0x40082102
_NOTICE = struct.Struct("=QI4xI12x6Q")


def install(request: int, lookups: bool, capget: bool = False, detach: bool = False) -> int:
    """Trap calls of this thread and its future children; returns the descriptor to poll.  Raises OSError.

    `request`: the ioctl() to trap, or 0.  `lookups`: trap linkat(), and openat() for reading below a descriptor.
    `detach`: trap PTRACE_DETACH.
    A process can have only one such trap, even if a container's runtime has set it.
    """
    if not _NUMBERS:
        raise OSError(errno.ENOSYS, "this processor architecture is not supported", "seccomp")
    rows = {"capget": seccomp.ALWAYS} if capget else {}
    if request:
        rows["ioctl"] = [[seccomp.equal(1, request)]]
    if detach:
        rows["ptrace"] = [[seccomp.equal(0, _PTRACE_DETACH)]]
    if lookups:
        rows |= {"linkat": seccomp.ALWAYS, "openat": _READS_BELOW_A_DESCRIPTOR}
    code = seccomp.for_any_machine(seccomp.NOTIFY, {_NUMBERS[name]: when for name, when in rows.items()})
    stored = ctypes.create_string_buffer(code)
    program, flags = seccomp.program(code, ctypes.addressof(stored)), seccomp.LISTENER | seccomp.KEEP_SPECULATION
    return checked(libc.syscall(_NUMBERS["seccomp"], seccomp.SET_FILTER, flags, program), "seccomp")


class OpenCall(Protocol):
    """A call of the thread `pid` that waits until it is finished, like a `TrappedCall`."""

    pid: int
    number: int
    arguments: list[int]

    def answer(self, result: int) -> None: ...
    def finish(self) -> None: ...


class TrappedCall:
    """A trapped call.  Its caller waits until it is finished, or until a signal interrupts or kills it."""

    def __init__(self, trap: int, notice: bytearray) -> None:
        self._trap = trap
        self._id, self.pid, self.number, *self.arguments = _NOTICE.unpack(notice)
        self.name = next((name for name, known in _NUMBERS.items() if known == self.number), "")
        self._result: int | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether the caller still waits, which a signal can end."""
        try:
            fcntl.ioctl(self._trap, _IS_VALID, struct.pack("Q", self._id))
        except OSError:
            return False
        return True

    def answer(self, result: int) -> None:
        """Make the trapped call return `result` without executing it."""
        self._result = result

    def answer_with(self, fd: int) -> None:
        """Make the trapped call return a duplicate of our descriptor; raises OSError."""
        self.answer(fcntl.ioctl(self._trap, _ADD_FD, bytearray(struct.pack("QIIII", self._id, 0, fd, 0, 0))))

    def finish(self) -> None:
        """Resume the trapped process; the kernel executes its call unless we have answered it."""
        flags = _CONTINUE if self._result is None else 0
        try:
            fcntl.ioctl(self._trap, _SEND, struct.pack("QqiI", self._id, self._result or 0, 0, flags))
        except FileNotFoundError:
            return


def take(trap: int) -> TrappedCall | None:
    """Return the pending trapped call, if any; raises EOFError once the last process with this trap has exited."""
    poll = select.poll()
    poll.register(trap, select.POLLIN)
    events = sum(events for _, events in poll.poll(0))
    if events & select.POLLHUP:
        raise EOFError  # some kernels would block for ever below
    if not events & select.POLLIN:
        return None
    notice = bytearray(_NOTICE.size)
    try:
        fcntl.ioctl(trap, _RECEIVE, notice)
    except FileNotFoundError:
        return None
    return TrappedCall(trap, notice)
