"""Adds the system calls that Pythons of conda and uv lack, because they are built against an old C library."""

from __future__ import annotations

import fcntl
import os
import signal

from omcore.common.libc import checked, libc

_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434  # the same numbers on every architecture


def _pidfd_open(pid: int, flags: int = 0) -> int:
    return checked(libc.syscall(_PIDFD_OPEN, pid, flags))


def _pidfd_send_signal(pidfd: int, number: int) -> None:
    checked(libc.syscall(_PIDFD_SEND_SIGNAL, pidfd, number, None, 0))


def _memfd_create(name: str, flags: int = 1) -> int:
    return checked(libc.memfd_create(os.fsencode(name), flags))


def add() -> None:
    """Add the missing calls and constants to `os`, `signal` and `fcntl`."""
    for module, name, value in (
        (os, "pidfd_open", _pidfd_open),
        (os, "memfd_create", _memfd_create),
        (os, "MFD_CLOEXEC", 1),
        (os, "MFD_ALLOW_SEALING", 2),
        (signal, "pidfd_send_signal", _pidfd_send_signal),
        (fcntl, "F_ADD_SEALS", 1033),
        (fcntl, "F_SEAL_GROW", 4),
    ):
        vars(module).setdefault(name, value)
