"""Lets a frozen program and its restored copy briefly bind the same port.

Two sockets of one user may share an address if both set SO_REUSEPORT.  CRIU sets it temporarily on those that it
restores; this module sets it on the frozen ones after the dump.  If the engine dies in between, the option stays set.
The only effect is that other programs of the same user could bind the address too.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterable, Iterator

from omcore.host.linux import syscalls

Shared = tuple[tuple[int, int], ...]
"""PID and descriptor of each socket."""
_INET = (socket.AF_INET, socket.AF_INET6)
_BOUND = (socket.SOCK_STREAM, socket.SOCK_DGRAM)


def share(pids: Iterable[int]) -> Shared:
    """Set SO_REUSEPORT on the sockets of these frozen processes; return those that were changed."""
    changed = []
    for pid, fd, sock in _sockets(pids):
        if not sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            changed.append((pid, fd))
    return tuple(changed)


def keep(shared: Shared) -> None:
    """Clear SO_REUSEPORT on these sockets again after a rollback."""
    for pid, fd, sock in _sockets({pid for pid, _ in shared}):
        if (pid, fd) in shared:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)


def _sockets(pids: Iterable[int]) -> Iterator[tuple[int, int, socket.socket]]:
    """Yield a duplicate of each TCP and UDP socket, valid until the next iteration."""
    for pid in pids:
        try:
            process = os.pidfd_open(pid)
        except ProcessLookupError:
            continue
        try:
            for name in os.listdir(f"/proc/{pid}/fd"):
                if not os.readlink(f"/proc/{pid}/fd/{name}").startswith("socket:"):
                    continue
                with socket.socket(fileno=syscalls.pidfd_getfd(process, int(name))) as sock:
                    if sock.family in _INET and sock.type in _BOUND:
                        yield pid, int(name), sock
        except FileNotFoundError:
            continue  # it was killed
        finally:
            os.close(process)
