"""Keeps in step the two ends of a TCP connection inside the job, which CRIU handles one after the other.

The kernel keeps sending while the job is stopped.  Bytes that arrive after the receiver is saved but before the sender
is would be in neither image, so both ends drop all packets during a dump.  The end that is restored first may send
immediately, which the kernel would answer with a reset, so those resets are dropped.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import struct
import sys
from collections.abc import Iterator

from omcore.capture import pod_processes
from omcore.capture.kinds.network import loopback, tcp
from omcore.capture.pod_processes import Task
from omcore.host.linux.net import tcp_resets
from omcore.host.linux.net.tcp_queues import unacknowledged

_RECEIVED = struct.Struct("128xQ")  # tcpi_bytes_received of struct tcp_info


class SilencedConnections:
    """Silences a stopped job's internal TCP connections during one dump.  Sockets are identified by inode."""

    def __init__(self) -> None:
        self._options: dict[int, dict[tuple[int, int], int]] = {}
        self._received: dict[int, int] = {}

    def begin(self, connections: list[tcp.Connection]) -> None:
        """Make both ends of each internal TCP connection drop every packet.  Raises OSError."""
        inner = tcp.inner(connections)
        for one, sock in _borrowed(inner):
            self._options[one.inode] = {option: sock.getsockopt(*option) for option in loopback.least_hops(sock)}
            for option in self._options[one.inode]:
                sock.setsockopt(*option, loopback.NEVER_MET)
        self._received = {one.inode: _received(sock) for one, sock in _borrowed(inner)}

    def check(self, connections: list[tcp.Connection]) -> None:
        """Raise InFlux if data has arrived since `begin`: packets sent with the maximum TTL still get through."""
        if any(self._received.get(one.inode) != _received(sock) for one, sock in _borrowed(tcp.inner(connections))):
            raise loopback.InFlux("data flowed in a TCP connection inside it")

    def end(self, tasks: list[Task]) -> None:
        """Let the silenced sockets receive packets again.  The kernel retransmits what was dropped."""
        for one, sock in _borrowed(tcp.connections(tasks, tcp.ANY_STATE) if self._options else []):
            for option, value in self._options.get(one.inode, {}).items():
                sock.setsockopt(*option, value)


def busy_ports(connections: list[tcp.Connection]) -> list[tuple[int, int]]:
    """Return the peer's port and its own for each internal connection's end that will send once restored."""
    return [
        (one.ends[1][1], one.ends[0][1])
        for one, sock in _borrowed(tcp.inner(connections))
        if one.ends and (one.state != tcp.ESTABLISHED or unacknowledged(sock.fileno()))
    ]


def hold_back_resets(ports: list[tuple[int, int]]) -> int:
    """Drop TCP resets until the returned descriptor is closed.  On failure return -1: at worst the restore fails."""
    try:
        return tcp_resets.hold_back(ports) if ports else -1
    except (OSError, struct.error) as error:
        print(f"resets cannot be held back: {error}", file=sys.stderr, flush=True)
        return -1


def _borrowed(connections: list[tcp.Connection]) -> Iterator[tuple[tcp.Connection, _socket.socket]]:
    """Borrow each connection's socket in turn: a job may have more sockets than one process can hold open."""
    for one in connections:
        if (fd := pod_processes.borrow(one.pid, one.fd)) >= 0:
            sock = _socket.socket(fileno=fd)
            try:
                yield one, sock
            finally:
                sock.close()


def _received(sock: _socket.socket) -> int:
    return int(_RECEIVED.unpack(sock.getsockopt(_socket.IPPROTO_TCP, _socket.TCP_INFO, _RECEIVED.size))[0])
