"""Tells whether two engines run on one kernel.  Boot IDs cannot: the clones of a running virtual machine share theirs.

All eventfds of a kernel have one inode, in every container.  Each engine locks a random byte of it, and tells which.
"""

from __future__ import annotations

import fcntl
import os
import secrets
from functools import cache

from omcore.host.linux import range_locks

_BITS = 62


@cache
def own() -> int:
    """Return this process's mark, which lasts as long as it does; 0 if it cannot have one."""
    mark, fd = 1 + secrets.randbits(_BITS), os.eventfd(0)
    try:
        range_locks.take(fd, (fcntl.F_WRLCK, mark, 1))
    except OSError:
        os.close(fd)
        return 0
    return mark


def is_here(mark: int) -> bool:
    """Return whether a process of this kernel has that mark."""
    lock, fd = (fcntl.F_WRLCK, mark, 1), os.eventfd(0)
    try:
        return mark > 0 and range_locks.in_the_way(fd, lock) == lock
    except OSError:
        return False
    finally:
        os.close(fd)
