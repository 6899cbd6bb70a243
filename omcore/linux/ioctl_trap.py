"""Stops a child at one kind of ioctl() until we have looked at it: seccomp's user notification, on x86-64."""

from __future__ import annotations

import ctypes
import fcntl
import os
import select
import struct

_SECCOMP, _IOCTL = 317, 16
_SET_FILTER, _LISTENER, _KEEP_SPECULATION = 1, 8, 4
_LOAD, _IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_NUMBER_AT, _REQUEST_AT = 0, 24
_NOTIFY, _ALLOW = 0x7FC00000, 0x7FFF0000
_RECEIVE, _SEND, _CONTINUE = 0xC0502100, 0xC0182101, 1
_NOTICE = struct.Struct("=QI20xI12xQ24x")

_libc = ctypes.CDLL(None, use_errno=True)


def install(request: int) -> int:
    """Trap a request for this thread and its future children; returns the descriptor to poll.  Raises OSError."""
    steps = (
        (_LOAD, 0, 0, _NUMBER_AT),
        (_IF_EQUAL, 0, 3, _IOCTL),
        (_LOAD, 0, 0, _REQUEST_AT),
        (_IF_EQUAL, 0, 1, request),
        (_RETURN, 0, 0, _NOTIFY),
        (_RETURN, 0, 0, _ALLOW),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    fd: int = _libc.syscall(_SECCOMP, _SET_FILTER, _LISTENER | _KEEP_SPECULATION, program)
    if fd < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), "seccomp")
    return fd


def take(trap: int) -> tuple[int, int, int, int] | None:
    """The waiting call: its number for `let_on`, its PID, descriptor and argument; None if none waits."""
    poll = select.poll()
    poll.register(trap, select.POLLIN)
    if not any(events & select.POLLIN for _, events in poll.poll(0)):
        return None  # a hang-up, on which some kernels would block for ever
    notice = bytearray(_NOTICE.size)
    try:
        fcntl.ioctl(trap, _RECEIVE, notice)
    except FileNotFoundError:
        return None
    return _NOTICE.unpack(notice)


def let_on(trap: int, number: int) -> None:
    """Have the kernel carry the call out."""
    try:
        fcntl.ioctl(trap, _SEND, struct.pack("QqiI", number, 0, 0, _CONTINUE))
    except FileNotFoundError:
        return  # a signal has interrupted or killed the caller
