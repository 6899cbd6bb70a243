"""The doctor's trial: a program is started in a pod, saved and restored, as in a move.  Nothing is left behind."""

from __future__ import annotations

import asyncio
import os
import sys

from omcore.common.credentials import become
from omcore.errors import OmError
from omcore.host.criu import Criu
from omcore.host.linux import syscalls
from omcore.pods.control.trial import save_and_restore

NOBODY = 65534


def why_no_move(criu: Criu) -> str:
    """Return what keeps this user's programs from being saved and restored here; "" if one just was."""
    try:
        asyncio.run(save_and_restore(criu))
    except OmError as error:
        return error.text
    except OSError as error:
        return f"{error.strerror}: {error.filename}"
    return ""


def _enter_as_user() -> None:
    """Create a pod's namespaces as an ordinary user with our Python: security policies exempt root and vary by path."""
    if os.geteuid() == 0:
        become(NOBODY, NOBODY, groups=None)
    syscalls.unshare(syscalls.CLONE_NEWUSER)
    syscalls.unshare(syscalls.CLONE_NEWNS | syscalls.CLONE_NEWPID | syscalls.CLONE_NEWIPC)
    if os.fork():
        os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
    syscalls.mount("proc", "/proc", "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)


if __name__ == "__main__":
    try:
        _enter_as_user()
    except OSError as refusal:
        sys.exit(f"namespaces are refused to ordinary users: {refusal.strerror}")
