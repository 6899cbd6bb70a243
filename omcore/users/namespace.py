"""Enters a user namespace in which only the calling user exists."""

import os
import sys

from omcore.common.writing import write_setting
from omcore.host.linux import syscalls

_MOST_GROUPS = 340  # lines of a map that the kernel takes


def enter_user_namespace(inside_uid: int, inside_gid: int) -> None:
    """Enter a new user namespace with this UID and GID, holding all capabilities until exec.

    Raises OSError (EPERM, ENOSPC) where the machine forbids it.
    """
    uids, gids = f"{inside_uid} {os.geteuid()} 1", f"{inside_gid} {os.getegid()} 1"
    syscalls.unshare(syscalls.CLONE_NEWUSER)
    # The kernel refuses an ordinary user's group map unless setgroups() is denied first.
    for name, text in (("setgroups", "deny"), ("uid_map", uids), ("gid_map", gids)):
        write_setting("/proc/self", name, text)


def map_to_themselves(pid: int, uid: int, groups: list[int]) -> None:
    """Write the maps of a process that has made a user namespace.  For several groups that needs CAP_SETGID."""
    gids = "".join(f"{group} {group} 1\n" for group in sorted(set(groups))[:_MOST_GROUPS])
    for name, text in (("setgroups", "deny"), ("uid_map", f"{uid} {uid} 1"), ("gid_map", gids)):
        write_setting(f"/proc/{pid}", name, text)


def main() -> None:
    """Run the command that follows on the command line of `standalone.py`, as root of a new user namespace."""
    enter_user_namespace(0, 0)
    os.execvp(sys.argv[2], sys.argv[2:])
