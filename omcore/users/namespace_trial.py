"""Tries to make the namespaces of an ordinary user's pod.

It runs as a new process of omview's Python, because security policies go by a program's path.
"""

import os
import sys

from omcore.common.credentials import become
from omcore.host.linux import syscalls

NOBODY = 65534
REFUSED = 3


def main() -> None:
    """Exit with `REFUSED` if the system forbids a step."""
    try:
        if os.geteuid() == 0:  # the policies exempt root
            become(NOBODY, NOBODY, groups=None)
        syscalls.unshare(syscalls.CLONE_NEWUSER)
        syscalls.unshare(syscalls.CLONE_NEWNS | syscalls.CLONE_NEWPID | syscalls.CLONE_NEWIPC)
        if os.fork():
            os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
        syscalls.mount("proc", "/proc", "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
    except OSError as refusal:
        sys.stderr.write(f"namespaces are refused to ordinary users: {refusal.strerror}\n")
        sys.exit(REFUSED)
