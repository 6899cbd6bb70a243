"""Two copies of a program on one port for a moment: the frozen one, and the one that is restored beside it.

Two sockets of one user may share an address if both say so (SO_REUSEPORT).  CRIU says so while it binds those that it
restores, and takes it back; here it is said of the frozen ones, after they were saved.  If the engine dies in between
they go on saying so, which changes nothing for them: only other programs of the same user could bind the address, too.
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
    """Let others bind the addresses of these frozen processes, too; returns the sockets that did not before."""
    changed = []
    for pid, fd, sock in _sockets(pids):
        if not sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            changed.append((pid, fd))
    return tuple(changed)


def keep(shared: Shared) -> None:
    """Stop sharing the addresses of a program that goes on where it was."""
    for pid, fd, sock in _sockets({pid for pid, _ in shared}):
        if (pid, fd) in shared:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)


def _sockets(pids: Iterable[int]) -> Iterator[tuple[int, int, socket.socket]]:
    """Each TCP and UDP socket, borrowed until the next is asked for."""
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
