"""What becomes of each system call of x86-64 in a worker, and in any job that is away from home.  Pure.

A call that `host/linux/call_numbers.py` knows is local to a worker unless `TRAPPED` has it.  For any other call the
worker returns to its job's node.

CRIU makes calls inside the process that it saves, while nobody traces that for us.  None of those may be trapped.
"""

from __future__ import annotations

import _socket
import os

from omcore.host.linux.seccomp import ALL_BITS, ALWAYS, Condition, Test, bits, within
from omcore.shim.view_calls import UNTRAPPED_ADDRESSES

BY_DEPUTY, ON_OUTPUT, RETURNS, DEBUGS = "by the deputy", "on an output", "returns", "debugs"
NEW_NAMESPACES = 0x7E020000
"""The flags of clone() and unshare() that make one."""


def _may_share(flags: int) -> Condition:
    return [[bits(flags, os.O_APPEND)], [bits(flags, os.O_RDWR)]]


TO_AN_END: Condition = [
    [within(2, os.SEEK_SET, os.SEEK_SET), within(1, 0, 4095)],
    [within(2, os.SEEK_END, os.SEEK_END)],
]
"""The seeks that are trapped on any descriptor, since it may be a copy of a stream.  All would slow ordinary files."""
FOR_WORKER = 0x6F6D7677
"""The sixth argument of a call of `ON_OUTPUT` that a deputy makes for its worker.  The job's filter traps that."""
_OF_ANOTHER = [[within(0, 1)]]
_NOT_TO_CRIU = [[within(2, 0, UNTRAPPED_ADDRESSES.start - 1)], [within(2, UNTRAPPED_ADDRESSES.stop)]]
_PROT_WRITE, _MAP_SHARED, _MAP_ANONYMOUS = 2, 1, 0x20
_PROT_EXEC = 4  # CRIU maps its code shared
_F_SETFL, _RWF_APPEND, _S_IFIFO, _CLONE_UNTRACED = 4, 0x10, 0o010000, 0x800000
_PR_SET_SECCOMP = 22

TRAPPED: dict[str, tuple[str, Condition]] = {
    "getppid": (BY_DEPUTY, ALWAYS),
    "kill": (BY_DEPUTY, ALWAYS),
    "tkill": (BY_DEPUTY, ALWAYS),
    "rt_sigqueueinfo": (BY_DEPUTY, ALWAYS),
    "getpgid": (BY_DEPUTY, _OF_ANOTHER),
    "getsid": (BY_DEPUTY, _OF_ANOTHER),
    "setpgid": (BY_DEPUTY, ALWAYS),
    "getpriority": (BY_DEPUTY, [[within(0, 0, 0), within(1, 1)]]),
    "setpriority": (BY_DEPUTY, [[within(0, 0, 0), within(1, 1)]]),
    "flock": (BY_DEPUTY, ALWAYS),
    # These are trapped only for the descriptors of such outputs.
    "lseek": (ON_OUTPUT, []),
    "pwrite64": (ON_OUTPUT, []),
    "ftruncate": (ON_OUTPUT, []),
    "fsync": (ON_OUTPUT, []),
    "fdatasync": (ON_OUTPUT, []),
    "connect": (RETURNS, _NOT_TO_CRIU),
    "bind": (RETURNS, ALWAYS),
    "listen": (RETURNS, ALWAYS),
    "sendto": (RETURNS, [[within(5, 1)]]),
    "sendmmsg": (RETURNS, ALWAYS),
    "open": (RETURNS, _may_share(1)),
    "openat": (RETURNS, _may_share(2)),
    "openat2": (RETURNS, ALWAYS),
    "fcntl": (RETURNS, [[within(1, _F_SETFL, _F_SETFL), bits(2, os.O_APPEND)]]),
    "pwritev2": (RETURNS, [[bits(5, _RWF_APPEND)]]),
    "mmap": (RETURNS, [[bits(3, _MAP_SHARED, _MAP_ANONYMOUS), bits(2, _PROT_WRITE, _PROT_EXEC)]]),
    "mknod": (RETURNS, [[bits(1, _S_IFIFO)]]),
    "mknodat": (RETURNS, [[bits(2, _S_IFIFO)]]),
    "unlink": (RETURNS, ALWAYS),
    "unlinkat": (RETURNS, [[within(2, 0, 0)]]),
    "inotify_add_watch": (RETURNS, ALWAYS),
    # In a container, paths and PIDs would mean other things than they do to the deputy.
    "unshare": (RETURNS, [[Test(0, NEW_NAMESPACES, 1, ALL_BITS)]]),
    "setns": (RETURNS, ALWAYS),
    "clone3": (RETURNS, ALWAYS),
    "ptrace": (DEBUGS, ALWAYS),
    "clone": (DEBUGS, [[Test(0, _CLONE_UNTRACED | NEW_NAMESPACES, 1, ALL_BITS)]]),  # for the latter it returns
}

FOR_HOME: dict[str, Condition] = {
    name: TRAPPED[name][1] for name in ("connect", "sendto", "flock", "inotify_add_watch", "mmap")
}
"""The calls that may need the home of a job or a worker: see `home_rules.py`."""
CREATING: dict[str, Condition] = {
    "open": [[bits(1, os.O_CREAT | os.O_RDWR)]],
    "openat": [[bits(2, os.O_CREAT | os.O_RDWR)]],
}
"""Trapped as well on a node with network file systems, to know which mapped files there are the job's own."""
APPENDING: dict[str, Condition] = {
    "open": [[bits(1, os.O_APPEND)]],
    "openat": [[bits(2, os.O_APPEND)]],
    "openat2": ALWAYS,
}
CHANGING_NAMES: dict[str, Condition] = {
    **dict.fromkeys(("unlink", "rename", "renameat", "renameat2", "link", "linkat"), ALWAYS),
    "unlinkat": [[within(2, 0, 0)]],
}
"""These two are for `appends.py`, and the second also for `tripwires.py`."""
ABOUT_TRAPS: dict[str, Condition] = {
    "ptrace": ALWAYS,
    "clone": [[bits(0, _CLONE_UNTRACED)]],
    "seccomp": [[within(0, 0, 1)]],
    "prctl": [[within(0, _PR_SET_SECCOMP, _PR_SET_SECCOMP)]],
}
"""The calls by which a job's programs trace each other, or set filters of their own."""
HOST_IN_ADDRESS: dict[int, slice] = {_socket.AF_INET: slice(4, 8), _socket.AF_INET6: slice(8, 24)}

LOOKS, OPENS, CHANGES = "looks", "opens", "changes"
Place = tuple[int | None, int]
"""The arguments that hold a directory's descriptor, if any, and a path."""
_FIRST: list[Place] = [(None, 0)]
_AT: list[Place] = [(0, 1)]
_AT_FDCWD, _AT_EMPTY_PATH = -100 & ALL_BITS, 0x1000

ON_PATHS: dict[str, tuple[str, list[Place], Condition]] = {
    **dict.fromkeys(("stat", "lstat", "access", "readlink", "chdir", "execve"), (LOOKS, _FIRST, ALWAYS)),
    **dict.fromkeys(("faccessat", "faccessat2", "execveat"), (LOOKS, _AT, ALWAYS)),
    "newfstatat": (LOOKS, _AT, [[bits(3, 0, _AT_EMPTY_PATH)]]),
    "statx": (LOOKS, _AT, [[bits(2, 0, _AT_EMPTY_PATH)]]),
    # CRIU reads /proc by readlinkat(), by open() without flags, and by openat() from a descriptor without flags.
    "open": (OPENS, _FIRST, [[within(1, 1)]]),
    "openat": (OPENS, _AT, [[within(2, 1)], [within(0, _AT_FDCWD, _AT_FDCWD)]]),
    "openat2": (OPENS, _AT, ALWAYS),
    "creat": (OPENS, _FIRST, ALWAYS),
    **dict.fromkeys(("mkdir", "rmdir", "unlink", "truncate", "chmod", "chown", "lchown"), (CHANGES, _FIRST, ALWAYS)),
    **dict.fromkeys(("utime", "utimes"), (CHANGES, _FIRST, ALWAYS)),
    **dict.fromkeys(("mkdirat", "unlinkat", "fchmodat", "fchmodat2", "fchownat", "utimensat"), (CHANGES, _AT, ALWAYS)),
    **dict.fromkeys(("rename", "link"), (CHANGES, [(None, 0), (None, 1)], ALWAYS)),
    **dict.fromkeys(("renameat", "renameat2", "linkat"), (CHANGES, [(0, 1), (2, 3)], ALWAYS)),
    "symlink": (CHANGES, [(None, 1)], ALWAYS),
    "symlinkat": (CHANGES, [(1, 2)], ALWAYS),
}
"""Trapped as well, for `network_paths.py`, on a node with network file systems.  Each includes its case above."""
