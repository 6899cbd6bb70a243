"""Changes the user and group IDs of this process.  No other module does.

Shims load this module, so it does without `contextlib`.
"""

import os

from omcore.common.libc import libc


def become(uid: int, gid: int, groups: list[int] | None) -> None:
    """Turn this process into a user permanently, without saved IDs.  If `groups` is None, it keeps its groups.

    Call this after all imports, and before opening the user's files.  It is not done before exec, because the user
    need not be able to read the interpreter, and cannot trace a process that has changed its UID since exec.
    """
    if groups is not None:
        os.setgroups(groups)
    os.setresgid(gid, gid, gid)
    os.setresuid(uid, uid, uid)


def become_but_for_files(uid: int, gid: int, groups: list[int]) -> None:
    """Turn this process of root's into a user, except that it opens files as root until it calls `become`."""
    os.setgroups(groups)
    os.setresgid(gid, gid, gid)
    os.setresuid(uid, uid, 0)
    libc.setfsuid(0)


def add_groups(groups: range) -> None:
    """Add supplementary groups to this process; raises OSError unless it is root."""
    os.setgroups([*os.getgroups(), *groups])


def leave_groups() -> None:
    """Drop all supplementary groups of this process; raises OSError unless it is root."""
    os.setgroups([])


class EffectiveUser:
    """A context in which all threads have another effective UID.  That user still cannot signal this process."""

    def __init__(self, uid: int) -> None:
        self._uid, self._before = uid, os.geteuid()

    def __enter__(self) -> None:
        os.seteuid(self._uid)

    def __exit__(self, *_: object) -> None:
        os.seteuid(self._before)


class FileUser:
    """A context in which this thread accesses files as another user, and group if given.  It may still use ptrace."""

    def __init__(self, uid: int, gid: int | None = None) -> None:
        self._uid, self._gid = uid, gid

    def __enter__(self) -> None:
        if self._gid is not None:
            libc.setfsgid(self._gid)
        libc.setfsuid(self._uid)

    def __exit__(self, *_: object) -> None:
        if self._gid is not None:
            libc.setfsgid(os.getegid())
        libc.setfsuid(os.geteuid())
