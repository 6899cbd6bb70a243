"""Carries unread UDP datagrams that came over loopback.  CRIU restores every UDP socket empty.

Programs expect a network to lose datagrams, but not loopback: one that talks to itself would wait for ever.  So the
source peeks at them, and the destination sends them again from the same address.  Those that cannot be sent exactly so
are lost like the ones from other machines, of which preflight warns.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import fcntl
import os
import select
import sys

from omcore.capture import pod_processes
from omcore.capture.kinds.network.tcp import Address, plain
from omcore.capture.stored import FileRow, RelayEntry, Row, Unsigned
from omcore.host.linux import procfs
from omcore.host.linux.net.tcp_queues import is_loopback
from omcore.host.linux.polling import events
from omcore.host.linux.syscalls import PEEK_OFFSET

_WILDCARDS = ("0.0.0.0", "::")
_LONGEST = 1 << 16
_DEVICE_NAME = 16  # IFNAMSIZ
_MOST_BYTES, _OVERHEAD = 1 << 20, 256  # of the whole tree, and what each datagram counts beside its data


class Datagram(Row):
    """An unread datagram, with its sender's address."""

    host: str
    port: Unsigned
    holder: list[Unsigned]  # the PID and descriptor of the sender's socket, if the tree has that
    data: bytes


class UnreadDatagrams(FileRow):
    """The queue of a UDP socket."""

    datagrams: list[Datagram]


ENTRY = RelayEntry("datagrams", list[UnreadDatagrams])


def look(pids: list[int]) -> list[UnreadDatagrams]:
    """Return the unread loopback datagrams of the stopped tree's UDP sockets."""
    holders: dict[Address, list[int]] = {}
    queues: dict[tuple[int, int], list[tuple[Address, bytes]]] = {}
    room = _MOST_BYTES
    for pid, fd, sock in pod_processes.borrow_sockets(procfs.sockets(pids)):
        if not _is_udp(sock):
            continue
        holders[plain(sock.getsockname())] = [pid, fd]
        if room > 0 and _may_peek(sock) and (queue := _peek(sock, room)):
            queues[pid, fd] = queue
            room -= sum(len(data) + _OVERHEAD for _, data in queue)

    def holder(host: str, port: int) -> list[int]:
        hosts = (host, "::") if ":" in host else (host, *_WILDCARDS)
        return next((holders[one, port] for one in hosts if (one, port) in holders), [])

    return [
        UnreadDatagrams(*at, [Datagram(*sender, holder(*sender), data) for sender, data in queue])
        for at, queue in queues.items()
    ]


def waiting_ports(pids: list[int]) -> list[int]:
    """Return the ports of a tree whose next unread datagram came over loopback.  The tree may be running."""
    ports = []
    for _, _, sock in pod_processes.borrow_sockets(procfs.sockets(pids)):
        if _is_udp(sock) and _may_peek(sock) and sock.getsockopt(*PEEK_OFFSET) < 0:  # else a peek would advance it
            try:
                sender = sock.recvfrom(1, _socket.MSG_PEEK | _socket.MSG_DONTWAIT)[1]
            except BlockingIOError:
                continue  # it has just been read
            if sender and is_loopback(plain(sender)[0]):
                ports.append(sock.getsockname()[1])
    return ports


def _is_udp(sock: _socket.socket) -> bool:
    internet = sock.family in (_socket.AF_INET, _socket.AF_INET6)
    return internet and (sock.type, sock.proto) == (_socket.SOCK_DGRAM, _socket.IPPROTO_UDP)


def _may_peek(sock: _socket.socket) -> bool:
    """Return whether a socket has data to peek safely: no pending error to consume, no O_ASYNC to signal twice."""
    readable = events(sock.fileno(), select.POLLIN) == select.POLLIN
    return readable and not fcntl.fcntl(sock, fcntl.F_GETFL) & os.O_ASYNC


def _peek(sock: _socket.socket, room: int) -> list[tuple[Address, bytes]]:
    found = []
    offset = sock.getsockopt(*PEEK_OFFSET)
    sock.setsockopt(*PEEK_OFFSET, 0)
    try:
        while room > 0:
            data, _, flags, sender = sock.recvmsg(_LONGEST, 0, _socket.MSG_PEEK | _socket.MSG_DONTWAIT)
            room -= len(data) + _OVERHEAD
            # Control messages, such as the time of arrival, would be wrong in the copy.
            if sender and _can_come_again(sock, plain(sender)) and not flags & _socket.MSG_CTRUNC:
                found.append((plain(sender), data))
    except BlockingIOError:
        return found
    finally:
        sock.setsockopt(*PEEK_OFFSET, offset)
    return found


def _can_come_again(sock: _socket.socket, sender: Address) -> bool:
    """Return whether a datagram can be resent.  If the socket has changed peer or device, the sender gets an error."""
    device = sock.getsockopt(_socket.SOL_SOCKET, _socket.SO_BINDTODEVICE, _DEVICE_NAME).rstrip(b"\0")
    if not is_loopback(sender[0]) or device not in (b"", b"lo"):
        return False
    try:
        return plain(sock.getpeername()) == sender
    except OSError:  # it is not connected
        return True


def give(saved: list[UnreadDatagrams]) -> None:
    """Resend unread datagrams to the restored copy; raises OSError, or ValueError for a damaged image."""
    users = _users_of_ports() if saved else {}
    for queue in saved:
        own_host, own_port = _address(queue.pid, queue.fd)
        if users.get(own_port) != 1:
            continue  # the kernel might give them to another socket, even to the original
        for one in queue.datagrams:
            target = one.host if own_host in _WILDCARDS else own_host
            try:
                if is_loopback(one.host) and is_loopback(target):
                    _send(one.holder, (one.host, one.port), (target, own_port), one.data)
            except (OSError, OverflowError) as error:
                print(f"an unread datagram from port {one.port} is lost: {error}", file=sys.stderr, flush=True)


def _address(pid: int, fd: int) -> Address:
    sock = _socket.socket(fileno=pod_processes.borrow(pid, fd))
    try:
        if not _is_udp(sock):
            raise ValueError("its unread datagrams are damaged")
        return plain(sock.getsockname())
    finally:
        sock.close()


def _users_of_ports() -> dict[int, int]:
    """Return how many UDP sockets of this network are bound to each port."""
    users: dict[int, int] = {}
    for path in filter(os.path.exists, ("/proc/self/net/udp", "/proc/self/net/udp6")):
        with open(path) as table:
            for line in table.readlines()[1:]:
                port = int(line.split()[1].rpartition(":")[2], 16)
                users[port] = users.get(port, 0) + 1
    return users


def _send(holder: list[int], sender: Address, target: Address, data: bytes) -> None:
    """Send through the copy's own socket, or else through a new one with the sender's address."""
    family = _socket.AF_INET6 if ":" in sender[0] else _socket.AF_INET
    sock = (
        _socket.socket(fileno=pod_processes.borrow(*holder)) if holder else _socket.socket(family, _socket.SOCK_DGRAM)
    )
    try:
        if not holder:
            sock.bind(sender)
        if sock.family != family:
            target = f"::ffff:{target[0]}", target[1]
        sock.sendto(data, _socket.MSG_DONTWAIT, target)
    finally:
        sock.close()
