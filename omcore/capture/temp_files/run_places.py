"""The two directories of /run in which a job meets its home's programs.  A copy of them would reach nobody.

A pod has the machine's own at its job's home, and home's through the file service elsewhere.  Failing that, its
/run/lock is empty and read-only, and its /run/user is a part of its private /run.  A job whose image lists one of the
two keeps that as a part of its /run.
"""

from __future__ import annotations

import os

from omcore.host.linux import file_calls, syscalls

LOCKS, USERS = "/run/lock", "/run/user"
OF_HOME = (LOCKS, USERS)


def is_own(place: str, root: str = "") -> bool:
    """Return whether one of them, below a pod's `root`, is a part of its /run.  This sends no request to its home."""
    try:
        run, inside = (file_calls.status(-1, os.fsencode(root + path), cached=True) for path in ("/run", place))
    except OSError:
        return False
    return run.identity[0] == inside.identity[0]


def own(root: str = "") -> tuple[str, ...]:
    """Return those that are a part of the /run of the pod with this `root`."""
    return tuple(place for place in OF_HOME if is_own(place, root))


def make_own(place: str) -> None:
    """Uncover this pod's private directory of that name; raises OSError."""
    while not is_own(place):
        syscalls.unmount(place)


def identity(place: str) -> tuple[int, ...]:
    """Return the device and inode of this machine's directory of that name; nothing if it has none."""
    if os.path.realpath(place) != place or not os.path.isdir(place):
        return ()
    info = os.stat(place)
    return info.st_dev, info.st_ino


def runtime_directory(uid: int) -> str:
    """Return where logind puts a user's XDG_RUNTIME_DIR."""
    return f"{USERS}/{uid}"
