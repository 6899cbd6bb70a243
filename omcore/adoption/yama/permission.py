"""Asks the ancestor of a program for the permission to trace it; `grants.py` is the other side.  Blocking."""

from __future__ import annotations

import errno
import os
import select
import socket

from omcore.adoption.yama import YES, address
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.kernel.yama import ANCESTOR

_ANSWER_S = 30.0  # it serves one adoption at a time


def ancestor_of(pid: int) -> int:
    """Return the nearest `omview shell` of this user above a process, or 0."""
    named = (task.pid for task in procfs.lineage(pid)[1:] if task.name == ANCESTOR)
    return next(
        (one for one in named if procfs.status_or_empty(one).get("Uid", "").split()[:1] == [str(os.getuid())]), 0
    )


def await_turn(pid: int) -> socket.socket:
    """Connect to the ancestor of a process, which then serves nobody else until the socket closes; raises OSError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as line:
        line.settimeout(_ANSWER_S)
        line.connect(address(ancestor_of(pid)))
        if syscalls.peer_uid(line.fileno()) != os.getuid():
            raise OSError(errno.EACCES, f"another user has the socket of {ANCESTOR}")
        _await_yes(line.fileno())
        return line.dup()


def ask(pid: int) -> socket.socket:
    """Get the permission for a tree and its parent, until the returned socket is closed; raises OSError."""
    with await_turn(pid) as line:
        # Those have named a tracer themselves, as Open MPI does, and must keep it.
        open_already = filter(_may_trace, (procfs.stat(pid).ppid, *procfs.family(pid)))
        line.send(b" ".join(b"%d" % one for one in (pid, *open_already)))
        _await_yes(line.fileno())
        return line.dup()


def renew(line: int) -> None:
    """Extend the permission to the children that were born since; raises OSError."""
    os.write(line, YES)
    _await_yes(line)


def _await_yes(line: int) -> None:
    poll = select.poll()
    poll.register(line, select.POLLIN)
    if not poll.poll(_ANSWER_S * 1000) or os.read(line, 1) != YES:
        raise OSError(errno.EIO, f"the {ANCESTOR} above it does not answer")


def _may_trace(pid: int) -> bool:
    try:
        os.close(os.open(f"/proc/{pid}/mem", os.O_RDONLY))
    except OSError:
        return False
    return True
