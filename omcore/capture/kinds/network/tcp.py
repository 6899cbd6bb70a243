"""Inspects and repairs the job's TCP connections from the shim.

A dump that keeps connections leaves their sockets in repair mode, which makes them useless if the job resumes here.  At
the destination, a connection may break even though both ends were restored.  Both cases are checked through descriptors
borrowed from the stopped job; nothing here blocks.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import os
from collections.abc import Iterable
from typing import Any

import msgspec

from omcore.capture.open_files import Duplicate, borrow_each, borrow_rows
from omcore.capture.pod_processes import Task
from omcore.capture.stored import FileRow, RelayEntry, Unsigned
from omcore.host.linux import procfs, syscalls

Address = tuple[str, int]

_SOL_SOCKET, _SO_REUSEADDR, _SO_PEERNAME = 1, 2, 28
ESTABLISHED, CLOSED = 1, 7
_IPPROTO_TCP, _TCP_INFO, _TCP_REPAIR = 6, 11, 19
_CONNECTED = (1, 2, 4, 5, 8, 9, 11)  # TCP_ESTABLISHED and the states of a connection that one side has closed
ANY_STATE = tuple(range(1, 12))


class Connection(msgspec.Struct, frozen=True):
    """A connected TCP socket: its process and descriptor, its state, and its SO_REUSEADDR value.

    `ends`: its own address and its peer's; None while it has no peer.
    """

    pid: int
    fd: int
    state: int
    reuse: int
    inode: int
    ends: tuple[Address, Address] | None


class KeptConnection(FileRow):
    """A connection that CRIU has saved."""

    state: Unsigned


KEPT = RelayEntry("connections", list[KeptConnection])


def connections(tasks: Iterable[Task], states: tuple[int, ...] = _CONNECTED) -> list[Connection]:
    """Return the TCP connections of these processes, each socket once."""
    found = []
    for (pid, fd), borrowed in borrow_each(procfs.sockets(task.pid for task in tasks)):
        try:
            state = syscalls.get_option(borrowed, _IPPROTO_TCP, _TCP_INFO) & 0xFF
            if state in states:
                reuse = syscalls.get_option(borrowed, _SOL_SOCKET, _SO_REUSEADDR)
                found.append(Connection(pid, fd, state, reuse, os.fstat(borrowed).st_ino, _ends(borrowed)))
        except OSError:
            continue  # a socket of another kind
    return found


def finished(tasks: Iterable[Task]) -> list[Connection]:
    """Return the TCP sockets that were reset or shut down by both ends.  CRIU treats them as open."""
    found = []
    for one in connections(tasks, (CLOSED,)):
        with Duplicate(one.pid, one.fd) as borrowed:
            if borrowed >= 0 and syscalls.answers_option(borrowed, _SOL_SOCKET, _SO_PEERNAME, bytes(16)):
                found.append(one)
    return found


def inner(found: list[Connection]) -> list[Connection]:
    """Return the TCP connections that have both ends in the job."""
    known = {one.ends for one in found}
    return [one for one in found if one.ends and one.ends[::-1] in known]


def plain(address: tuple[Any, ...]) -> Address:
    """Return (host, port), with an IPv4-mapped IPv6 address converted to IPv4."""
    return address[0].removeprefix("::ffff:"), address[1]


def _ends(fd: int) -> tuple[Address, Address] | None:
    sock = _socket.socket(fileno=fd)
    try:
        return plain(sock.getsockname()), plain(sock.getpeername())
    except OSError:
        return None
    finally:
        sock.detach()


def peek_from_start(found: list[Connection]) -> None:
    """Switch SO_PEEK_OFF off, or CRIU would miss unread bytes.  `socket_options` sets it again."""
    for _, borrowed in borrow_each((one.pid, one.fd) for one in found):
        if syscalls.answers_option(borrowed, *syscalls.PEEK_OFFSET, bytes(4)):  # for TCP since Linux 6.9
            syscalls.set_option(borrowed, *syscalls.PEEK_OFFSET, -1)


def mend(tasks: Iterable[Task], before: list[Connection]) -> None:
    """Take sockets out of the repair mode that a dump left, and restore the options noted in `before`."""
    reuse = {(one.pid, one.fd): one.reuse for one in before}
    for (pid, fd), borrowed in borrow_each(procfs.sockets(task.pid for task in tasks)):
        try:
            if syscalls.get_option(borrowed, _IPPROTO_TCP, _TCP_REPAIR):
                syscalls.set_option(borrowed, _IPPROTO_TCP, _TCP_REPAIR, 0)
                syscalls.set_option(borrowed, _SOL_SOCKET, _SO_REUSEADDR, reuse.get((pid, fd), 0))
        except OSError:
            continue  # a socket of another kind


def broken(before: list[KeptConnection]) -> int:
    """Count the dumped TCP connections that are gone or in a different state now."""
    intact = 0
    for one, borrowed in borrow_rows(before):
        try:
            intact += syscalls.get_option(borrowed, _IPPROTO_TCP, _TCP_INFO) & 0xFF == one.state
        except OSError:
            continue
    return len(before) - intact
