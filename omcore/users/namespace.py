"""Enters a user namespace in which only the calling user exists."""

import os
import sys

from omcore.common.writing import write_setting
from omcore.host.linux import syscalls


def enter_user_namespace(inside_uid: int, inside_gid: int) -> None:
    """Enter a new user namespace with this UID and GID, holding all capabilities until exec.

    Raises OSError (EPERM, ENOSPC) where the machine forbids it.
    """
    uids, gids = f"{inside_uid} {os.geteuid()} 1", f"{inside_gid} {os.getegid()} 1"
    syscalls.unshare(syscalls.CLONE_NEWUSER)
    # The kernel refuses an ordinary user's group map unless setgroups() is denied first.
    for name, text in (("setgroups", "deny"), ("uid_map", uids), ("gid_map", gids)):
        write_setting("/proc/self", name, text)


def main() -> None:
    """Run the command that follows on the command line of `standalone.py`, as root of a new user namespace."""
    enter_user_namespace(0, 0)
    os.execvp(sys.argv[2], sys.argv[2:])
