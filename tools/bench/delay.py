"""A slow link between the two hosts of a lab, which counts round trips.  It needs no netem.

Both hosts are taken off the lab's switch, and a thread passes their packets on, late.  It knows TCP, and no protocol of
ours.  Trips *in series* are counted as by a Lamport clock: data from the guest is one trip later than the latest data
that it has received from home.  So requests that are under way together count once.
"""

from __future__ import annotations

import select
import shutil
import socket
import struct
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from omcore.config import DEFAULT_PORT
from omcore.setup.lab import LabStatus
from omcore.setup.lab.plumbing import run_ip

_PORTS = "port1", "port2"  # of the switch: to home, and to the guest
_SOL_PACKET, _STATISTICS, _VNET_HEADER, _ALL_PROTOCOLS, _FORCE_BUFFER = 263, 6, 15, 3, 33
_IP_AT = 10 + 14  # behind the headers of virtio and Ethernet
_BUFFER_BYTES, _PACKET_BYTES = 64 << 20, 1 << 17


def payload_bytes(packet: bytes) -> int:
    """Return how much TCP data a packet has.  That of the engines' own port is left out, because they always gossip."""
    if packet[_IP_AT - 2 : _IP_AT] != b"\x08\x00" or packet[_IP_AT + 9] != socket.IPPROTO_TCP:
        return 0
    tcp_at = _IP_AT + 4 * (packet[_IP_AT] & 15)
    if DEFAULT_PORT in struct.unpack_from("!HH", packet, tcp_at):
        return 0
    return len(packet) - tcp_at - 4 * (packet[tcp_at + 12] >> 4)


@dataclass
class Way:
    """One direction of the link."""

    held: deque[tuple[float, int, bytes]] = field(default_factory=deque)  # when it is due, its trip, the packet
    trip: int = 0  # of the latest data that has arrived


class Link:
    """Holds and counts packets.  Side 0 is home and side 1 the guest.  It does no I/O."""

    def __init__(self, round_trip_s: float) -> None:
        self._one_way_s = round_trip_s / 2
        self._from = Way(), Way()
        self.data_bytes = 0

    @property
    def trips(self) -> int:
        """The round trips in series so far."""
        return self._from[0].trip

    @property
    def deadline(self) -> float | None:
        """When the next packet is due."""
        return min((way.held[0][0] for way in self._from if way.held), default=None)

    def take(self, side: int, packet: bytes, now: float) -> None:
        """Accept a packet that this side has sent."""
        size = payload_bytes(packet)
        self.data_bytes += size
        trip = self._from[1 - side].trip + side if size else 0
        self._from[side].held.append((now + self._one_way_s, trip, packet))

    def due(self, now: float) -> Iterator[tuple[int, bytes]]:
        """Yield the packets that arrive now, each with the side that gets it."""
        for side, way in enumerate(self._from):
            while way.held and way.held[0][0] <= now:
                _, trip, packet = way.held.popleft()
                way.trip = max(way.trip, trip)
                yield 1 - side, packet


@contextmanager
def delayed(lab: LabStatus, round_trip_s: float) -> Iterator[Link]:
    """Delay all between node1 and node2 while the context lasts; afterwards they are cut off from each other.

    The work is done in this process, whose CPU time `CpuClock` leaves out.
    """
    link, ports = Link(round_trip_s), _ports(lab)
    stop, stopped = socket.socketpair()
    thread = threading.Thread(target=_relay, args=(link, ports, stopped), daemon=True)
    thread.start()
    try:
        yield link
    finally:
        stop.close()
        thread.join()
        if lost := sum(struct.unpack("II", port.getsockopt(_SOL_PACKET, _STATISTICS, 8))[1] for port in ports):
            print(f"The link lost {lost} packets, which costs time. Run as root, or raise net.core.rmem_max.")
        for one in (*ports, stopped):
            one.close()


def _relay(link: Link, ports: list[socket.socket], stopped: socket.socket) -> None:
    while True:
        wait_s = None if link.deadline is None else max(0.0, link.deadline - time.monotonic())
        ready = select.select([*ports, stopped], [], [], wait_s)[0]  # poll and epoll round up to a millisecond
        if stopped in ready:
            return
        for port in ready:
            link.take(ports.index(port), port.recv(_PACKET_BYTES), time.monotonic())
        for side, packet in link.due(time.monotonic()):
            ports[side].send(packet)


def _ports(lab: LabStatus) -> list[socket.socket]:
    """Return a packet socket for each host's port.  A child opens them, since entering a namespace is for good."""
    user = ["-U", "--preserve-credentials"] if lab.rootless else []
    ours, theirs = socket.socketpair()
    with ours, theirs:
        enter = "nsenter", "-t", str(lab.holder), *user, "-n"
        subprocess.run([*enter, sys.executable, "-m", __name__], stdin=theirs.fileno(), check=True)
        return [socket.socket(fileno=fd) for fd in socket.recv_fds(ours, 1, len(_PORTS))[1]]


def _open_port(name: str) -> socket.socket:
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    port.setsockopt(_SOL_PACKET, _VNET_HEADER, 1)  # packets stay as large as TCP made them, and need no checksum
    port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
    with suppress(PermissionError):
        port.setsockopt(socket.SOL_SOCKET, _FORCE_BUFFER, _BUFFER_BYTES)
    port.bind((name, _ALL_PROTOCOLS))
    return port


def main() -> None:
    """In the namespace of a lab's switch: take two hosts off it, and send their ports' sockets to standard input."""
    ports = [_open_port(name) for name in _PORTS]
    run_ip(shutil.which("ip") or "/sbin/ip", [f"link set {name} nomaster" for name in _PORTS])
    socket.send_fds(socket.socket(fileno=0), [b"."], [port.fileno() for port in ports])


if __name__ == "__main__":
    main()
