"""Adds the system calls and constants that Pythons of conda and uv lack, because they are built against old headers.

Every process that imports `omcore` or starts in `standalone.py` runs this, so it loads nothing that it does not need.
`tests/common/test_missing_calls.py` lists the names that all builds have.
"""

import _signal  # type: ignore[import-not-found]  # `signal` would load `enum`
import fcntl
import os
import sys

CONSTANTS = {
    os: {"MFD_CLOEXEC": 1, "MFD_ALLOW_SEALING": 2, "MFD_HUGETLB": 4},
    fcntl: {
        "F_OFD_GETLK": 36,
        "F_OFD_SETLK": 37,
        "F_OFD_SETLKW": 38,
        "F_ADD_SEALS": 1033,
        "F_GET_SEALS": 1034,
        "F_SEAL_SEAL": 1,
        "F_SEAL_GROW": 4,
    },
}
"""Like the numbers of the calls below, these are the same on every architecture."""
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434


def add() -> None:
    """Add what is missing to `os`, `signal` and `fcntl`.  A build may lack any name and have all the others."""
    for module, constants in CONSTANTS.items():
        for name, value in constants.items():
            vars(module).setdefault(name, value)
    if not (hasattr(os, "pidfd_open") and hasattr(os, "memfd_create") and hasattr(_signal, "pidfd_send_signal")):
        _add_calls()


def _add_calls() -> None:
    from omcore.common.libc import checked, libc  # not at a call: a pod may no longer see the files then

    def pidfd_open(pid: int, flags: int = 0) -> int:
        return checked(libc.syscall(_PIDFD_OPEN, pid, flags))

    def pidfd_send_signal(pidfd: int, number: int) -> None:
        checked(libc.syscall(_PIDFD_SEND_SIGNAL, pidfd, number, None, 0))

    def memfd_create(name: str, flags: int = os.MFD_CLOEXEC) -> int:
        return checked(libc.memfd_create(os.fsencode(name), flags))

    vars(os).setdefault("pidfd_open", pidfd_open)
    vars(os).setdefault("memfd_create", memfd_create)
    for module in (_signal, sys.modules.get("signal", _signal)):  # `signal` copies the names when it is imported
        vars(module).setdefault("pidfd_send_signal", pidfd_send_signal)
