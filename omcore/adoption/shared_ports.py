"""Lets a frozen program and its restored copy briefly bind the same port.

Two sockets of one user may share an address if both set SO_REUSEPORT.  CRIU sets it temporarily on those that it
restores; this module sets it on the frozen ones after the dump.  If the engine dies in between, the option stays set.
The only effect is that other programs of the same user could bind the address too.
"""

from __future__ import annotations

import _socket
from collections.abc import Iterable, Iterator

from omcore.capture import pod_processes
from omcore.host.linux import procfs

Shared = tuple[tuple[int, int], ...]
"""PID and descriptor of each socket."""
_INET = (_socket.AF_INET, _socket.AF_INET6)
_BOUND = (_socket.SOCK_STREAM, _socket.SOCK_DGRAM)


def share(pids: Iterable[int]) -> Shared:
    """Set SO_REUSEPORT on the sockets of these frozen processes; return those that were changed."""
    changed = []
    for pid, fd, sock in _sockets(pids):
        if not sock.getsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEPORT):
            sock.setsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEPORT, 1)
            changed.append((pid, fd))
    return tuple(changed)


def keep(shared: Shared) -> None:
    """Clear SO_REUSEPORT on these sockets again after a rollback."""
    for _, _, sock in pod_processes.borrow_sockets(shared):
        sock.setsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEPORT, 0)


def _sockets(pids: Iterable[int]) -> Iterator[tuple[int, int, _socket.socket]]:
    """Yield a duplicate of each TCP and UDP socket, valid until the next iteration."""
    for pid, fd, sock in pod_processes.borrow_sockets(procfs.sockets(pids)):
        if sock.family in _INET and sock.type in _BOUND:
            yield pid, fd, sock
