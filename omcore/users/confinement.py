"""Reads the sandbox and limits of the process at the other end of the control socket.

A system engine acts with its caller's uid, but outside the caller's confinement.  So it passes the limits on to
the caller's jobs, and refuses to act for a caller in a sandbox that it cannot recreate.
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
import socket

import msgspec

from omcore.host.linux import procfs
from omcore.users import cgroups
from omcore.users.visibility import proc_hides

Limits = tuple[tuple[int, int, int], ...]
"""Tuples of resource, soft limit and hard limit; negative means unlimited."""

SO_PEERPIDFD = 77
NAMESPACES = {"mnt": "mount", "user": "user", "pid": "PID", "net": "network"}


class Confinement(msgspec.Struct, frozen=True):
    """The sandbox, control groups and resource limits of one caller."""

    sandbox: str = ""  # a description that continues "This program ..."
    blind: bool = False  # the caller's /proc hides other users' processes
    cgroups: tuple[str, ...] = ()
    limits: Limits = ()


FREE = Confinement()
UNKNOWN = Confinement("cannot be inspected by the engine", blind=True)


def confinement_of(sock: socket.socket, pid: int, uid: int) -> Confinement:
    """Return what confines the process that connected; `UNKNOWN` if it has ended or is another user's by now."""
    try:
        held = _hold(sock, pid)
        try:
            found = _look(pid) if str(uid) in _status(pid, "Uid") else UNKNOWN
            ended = select.poll()
            ended.register(held, select.POLLIN)
            return UNKNOWN if ended.poll(0) else found  # another process may have had the PID while we looked
        finally:
            os.close(held)
    except OSError:
        return UNKNOWN


def _hold(sock: socket.socket, pid: int) -> int:
    try:
        return sock.getsockopt(socket.SOL_SOCKET, SO_PEERPIDFD)
    except OSError as error:
        if error.errno != errno.ENOPROTOOPT:
            raise
        return os.pidfd_open(pid)  # kernels before 6.5 name only the number


def _look(pid: int) -> Confinement:
    theirs, free = _surroundings(pid), [_surroundings(os.getpid())]
    with contextlib.suppress(OSError):
        free.append(_surroundings(1))  # the engine may be the one with mounts of its own
    own = [what for what, value in theirs.items() if all(one[what] != value for one in free)]
    blind = "PID namespace" in own or proc_hides(os.fsdecode(procfs.read(pid, "mountinfo")))
    return Confinement(
        f"has a {own[0]} of its own" if own else "", blind, cgroups.of_process(pid), tuple(procfs.limits(pid))
    )


def _surroundings(pid: int) -> dict[str, object]:
    root = os.stat(f"/proc/{pid}/root")
    return {
        **{f"{word} namespace": os.readlink(f"/proc/{pid}/ns/{name}") for name, word in NAMESPACES.items()},
        "root directory": (root.st_dev, root.st_ino),
        "system call filter": _status(pid, "Seccomp") + _status(pid, "Seccomp_filters"),
    }


def _status(pid: int, field: str) -> list[str]:
    return procfs.status(pid).get(field, "").split()


def within(wished: Limits, own: Limits) -> Limits:
    """Return a job's limits: the requested ones capped at the caller's hard limits, or else the caller's own."""
    named = {number: (soft, hard) for number, soft, hard in wished}
    found = []
    for number, own_soft, ceiling in own:
        soft, hard = named.get(number, (own_soft, ceiling))
        found.append((number, _lower(soft, hard, ceiling), _lower(hard, ceiling)))
    return tuple(found)


def _lower(*limits: int) -> int:
    return min((limit for limit in limits if 0 <= limit < 1 << 63), default=-1)
