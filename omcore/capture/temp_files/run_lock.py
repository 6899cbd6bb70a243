"""/run/lock, the one temporary directory that is never copied, because a lock on a copy excludes nobody.

A pod has the machine's own at its job's home, and home's through the file service elsewhere.  Failing that, it has an
empty one that is read-only.  Only a job whose image lists a /run/lock has that as a part of its private /run.
"""

from __future__ import annotations

import os

from omcore.host.linux import file_calls, syscalls

LOCKS = "/run/lock"


def is_own(root: str = "") -> bool:
    """Return whether /run/lock below a pod's `root` is a part of its /run.  This sends no request to its home."""
    try:
        run, locks = (file_calls.status(-1, os.fsencode(root + path), cached=True) for path in ("/run", LOCKS))
    except OSError:
        return False
    return run.identity[0] == locks.identity[0]


def make_own() -> None:
    """Uncover this pod's private /run/lock; raises OSError."""
    while not is_own():
        syscalls.unmount(LOCKS)


def identity() -> tuple[int, ...]:
    """Return the device and inode of this machine's /run/lock; nothing if it has none."""
    if os.path.realpath(LOCKS) != LOCKS or not os.path.isdir(LOCKS):
        return ()
    info = os.stat(LOCKS)
    return info.st_dev, info.st_ino
