"""Intercepts selected system calls of a process with seccomp user notification."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import select
import struct

from omcore.common.libc import checked, libc
from omcore.host.linux.call_numbers import NATIVE

_NUMBERS: dict[str, int] = {
    name: NATIVE[name] for name in ("seccomp", "ioctl", "openat", "linkat", "capget", "ptrace") if name in NATIVE
}
_SET_FILTER, _LISTENER, _KEEP_SPECULATION = 1, 8, 4
_LOAD, _IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_NUMBER_AT, _FIRST_AT, _SECOND_AT, _THIRD_AT = 0, 16, 24, 32
_NOTIFY, _ALLOW = 0x7FC00000, 0x7FFF0000
_AT_FDCWD, _PTRACE_DETACH = 2**32 - 100, 17
_RECEIVE, _SEND, _ADD_FD, _CONTINUE = 0xC0502100, 0xC0182101, 0x40182103, 1
_NOTICE = struct.Struct("=QI4xI12x6Q")


def install(request: int, lookups: bool, capget: bool = False, detach: bool = False) -> int:
    """Trap calls of this thread and its future children; returns the descriptor to poll.  Raises OSError.

    `request`: the ioctl() to trap, or 0.  `lookups`: trap linkat(), and openat() for reading below a descriptor.
    `detach`: trap PTRACE_DETACH.
    A process can have only one such trap, even if a container's runtime has set it.
    """
    if not _NUMBERS:
        raise OSError(errno.ENOSYS, "this processor architecture is not supported", "seccomp")
    notify, allow = (_RETURN, 0, 0, _NOTIFY), (_RETURN, 0, 0, _ALLOW)
    rules = {"capget": [notify]} if capget else {}
    if request:
        rules["ioctl"] = [(_LOAD, 0, 0, _SECOND_AT), (_IF_EQUAL, 0, 1, request), notify, allow]
    if detach:
        rules["ptrace"] = [(_LOAD, 0, 0, _FIRST_AT), (_IF_EQUAL, 0, 1, _PTRACE_DETACH), notify, allow]
    if lookups:
        rules["linkat"] = [notify]
        rules["openat"] = [
            *((_LOAD, 0, 0, _FIRST_AT), (_IF_EQUAL, 4, 0, _AT_FDCWD)),
            *((_LOAD, 0, 0, _THIRD_AT), (_IF_EQUAL, 1, 0, os.O_RDONLY), (_IF_EQUAL, 0, 1, os.O_PATH)),
            *(notify, allow),
        ]
    steps = [(_LOAD, 0, 0, _NUMBER_AT)]
    for name, rule in rules.items():
        steps += [(_IF_EQUAL, 0, len(rule), _NUMBERS[name]), *rule]
    steps.append(allow)
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    return checked(libc.syscall(_NUMBERS["seccomp"], _SET_FILTER, _LISTENER | _KEEP_SPECULATION, program), "seccomp")


class TrappedCall:
    """A trapped call.  Its caller waits until it is finished, or until a signal interrupts or kills it."""

    def __init__(self, trap: int, notice: bytearray) -> None:
        self._trap = trap
        self._id, self.pid, self.number, *self.arguments = _NOTICE.unpack(notice)
        self.name = next((name for name, known in _NUMBERS.items() if known == self.number), "")
        self._result: int | None = None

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
