"""Tells whether the job itself listens at a port or an abstract name."""

from __future__ import annotations

import _socket
from collections.abc import Iterable

from omcore.capture import pod_processes
from omcore.host.linux import procfs
from omcore.protocol.home_needs import HomeNeed

_MOST_REMEMBERED = 1024


class OwnListeners:
    """Remembers where each listener was found, because a search reads all descriptors of the job."""

    def __init__(self) -> None:
        self._places: dict[HomeNeed, tuple[int, int]] = {}  # PID and descriptor

    def has(self, address: HomeNeed) -> bool:
        """Return whether a socket of the job takes what is sent to this address."""
        if address in self._places and _place_of(address, [self._places[address]]):
            return True
        if (place := _place_of(address, procfs.sockets(pod_processes.pids()))) is None:
            return False
        if len(self._places) == _MOST_REMEMBERED:
            self._places.clear()
        self._places[address] = place
        return True


def _place_of(address: HomeNeed, places: Iterable[tuple[int, int]]) -> tuple[int, int] | None:
    for pid, fd, sock in pod_processes.borrow_sockets(places):
        if _listens_at(sock) == address:
            return pid, fd
    return None


def _listens_at(sock: _socket.socket) -> HomeNeed | None:
    takes_datagrams = sock.type == _socket.SOCK_DGRAM
    if not (takes_datagrams or sock.getsockopt(_socket.SOL_SOCKET, _socket.SO_ACCEPTCONN)):
        return None
    if sock.family in (_socket.AF_INET, _socket.AF_INET6):
        return HomeNeed("udp" if takes_datagrams else "tcp", b"%d" % sock.getsockname()[1])
    name = sock.getsockname() if sock.family == _socket.AF_UNIX else ""
    return HomeNeed("abstract", name[1:]) if isinstance(name, bytes) else None
