"""Carries TCP connections that have both ends in the job, without the privilege that CRIU needs for that.

CRIU restores their sockets closed.  The shim binds each pair to its old addresses, connects the two with each other,
and sends again what was unread.  They stay the same open files, so descriptors and epoll sets need no change.

A finished connection may still hold unread data.  A temporary socket of the shim sends that data and closes.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import errno
import os
import select
import struct
import time
from collections.abc import Callable
from typing import Any

import msgspec

from omcore.capture import pod_processes
from omcore.capture.kind import BadMoment
from omcore.capture.kinds.network import tcp
from omcore.capture.pod_processes import Task
from omcore.capture.stored import FileRow, RelayEntry, Row, Unsigned
from omcore.host.linux import syscalls
from omcore.host.linux.net.tcp_queues import MOST_UNREAD, RESETTER, closed_by_move, is_loopback, unacknowledged, unread
from omcore.host.linux.polling import events
from omcore.host.linux.syscalls import PEEK_OFFSET
from omcore.protocol import records

_FIN_WAIT2, _CLOSE_WAIT, _LISTEN = 5, 8, 10
_NO_READING, _NO_WRITING = 1, 2  # what an end has shut down; one more than the argument of shutdown()
_MINTTL, _MINHOPCOUNT = (_socket.IPPROTO_IP, 21), (_socket.IPPROTO_IPV6, 73)
NEVER_MET = 255
"""A minimum TTL that no ordinary packet meets."""
_LINGER, _REUSEPORT = (_socket.SOL_SOCKET, _socket.SO_LINGER), (_socket.SOL_SOCKET, _socket.SO_REUSEPORT)
_ONLY_SIX = _socket.IPPROTO_IPV6, _socket.IPV6_V6ONLY
_BIND_NO_PORT, _PORT_RANGE = (_socket.IPPROTO_IP, 24), (_socket.IPPROTO_IP, 51)
_SETTLES_S = 1.0
_CHANGING = "one of its TCP connections is being opened or closed"
_FULL = "a TCP connection inside it has too much unread data"


class End(FileRow):
    """One end of a TCP connection."""

    host: str
    port: Unsigned
    shares_port: Unsigned  # SO_REUSEPORT
    reuses_address: Unsigned  # SO_REUSEADDR
    unread: bytes


class SavedConnection(Row):
    """A connection inside the job, or the one end of a finished connection."""

    first: End
    second: End | None = None
    shut: tuple[Unsigned, Unsigned] = (0, 0)  # what each end has shut down


ENTRY = RelayEntry("loopback", list[SavedConnection])


def as_stored(connections: list[SavedConnection]) -> Any:
    """Return the value of `ENTRY`.  The row of a finished connection ends after its first field."""
    return records.plain([one if one.second else [one.first] for one in connections])


class InFlux(BadMoment):
    """A TCP connection is in a transient state and cannot be moved right now."""


class _PortTaken(ValueError):
    """A socket cannot be bound to its old address."""


class Borrowed:
    """Sockets of the stopped job, and what was changed on them; `give_back` undoes that."""

    def __init__(self) -> None:
        self._sockets: list[tuple[_socket.socket, bool]] = []
        self._options: list[tuple[_socket.socket, tuple[int, int], bytes]] = []

    def take(self, pid: int, fd: int) -> _socket.socket:
        """Borrow one socket.  Raises ValueError or OSError."""
        sock = _socket.socket(fileno=pod_processes.borrow(pid, fd))
        self._sockets.append((sock, os.get_blocking(sock.fileno())))
        return sock

    def change(self, sock: _socket.socket, option: tuple[int, int], *numbers: int) -> None:
        """Set a socket option until `give_back`."""
        value = struct.pack(f"{len(numbers)}i", *numbers)
        self._options.append((sock, option, sock.getsockopt(*option, len(value))))
        sock.setsockopt(*option, value)

    def give_back(self) -> None:
        """Restore the borrowed sockets' options and close our descriptors; call before the job resumes."""
        while self._options:
            sock, option, value = self._options.pop()
            sock.setsockopt(*option, value)
        while self._sockets:
            sock, blocking = self._sockets.pop()
            os.set_blocking(sock.fileno(), blocking)
            sock.close()


def save(tasks: list[Task], borrowed: Borrowed) -> list[SavedConnection]:
    """Return each TCP connection of a dumped job.

    Raises ValueError if one cannot be carried, or OSError.
    """
    found = tcp.connections(tasks)
    if any(one.ends is None for one in found):
        raise InFlux(_CHANGING)
    ends = {one.ends: (one, borrowed.take(one.pid, one.fd)) for one in found if one.ends}
    if not all(is_loopback(near[0]) and (far, near) in ends and near != far for near, far in ends):
        raise ValueError("one of its TCP connections leads out of the job")
    _settle([sock for _, sock in ends.values()])
    rows, shut = {}, {}
    for (near, far), (one, sock) in ends.items():
        state = syscalls.get_option(sock.fileno(), _socket.IPPROTO_TCP, _socket.TCP_INFO) & 0xFF
        if state not in (tcp.ESTABLISHED, _FIN_WAIT2, _CLOSE_WAIT):
            raise InFlux(_CHANGING)
        deaf = state != _CLOSE_WAIT and _events(sock, select.POLLRDHUP)
        shut[near, far] = _NO_READING * bool(deaf) | _NO_WRITING * (state == _FIN_WAIT2)
        rows[near, far] = _end(one, sock, near, borrowed)
        borrowed.change(sock, _LINGER, 1, 0)  # else TIME_WAIT keeps its ports from a job that soon comes back
    pairs = []
    for near, far in (pair for pair in rows if pair[0] < pair[1]):
        pairs.append(SavedConnection(rows[near, far], rows[far, near], (shut[near, far], shut[far, near])))
    return pairs


def save_finished(found: list[tcp.Connection]) -> list[SavedConnection]:
    """Return the local address, options and unread data of each finished TCP connection; raises ValueError, OSError."""
    borrowed, rows = Borrowed(), []
    try:
        for one in found:
            sock = borrowed.take(one.pid, one.fd)
            if _events(sock, select.POLLERR) and closed_by_move(sock):
                continue  # `restore` resets it again
            if _events(sock, select.POLLERR):  # only reading it would show which, and that clears it
                raise InFlux("it has not yet read why one of its TCP connections broke")
            rows.append(SavedConnection(_end(one, sock, tcp.plain(sock.getsockname()), borrowed)))
    finally:
        borrowed.give_back()
    return rows


def save_complete(tasks: list[Task]) -> list[SavedConnection]:
    """Return address, options and unread data of the TCP sockets that a move closes, if all their data has arrived."""
    rows = []
    for one in (*tcp.finished(tasks), *tcp.connections(tasks, (_CLOSE_WAIT,))):
        try:
            rows += save_finished([one])
        except ValueError:
            continue  # it will be reset like the others
    return rows


def _end(connection: tcp.Connection, sock: _socket.socket, address: tcp.Address, borrowed: Borrowed) -> End:
    return End(
        connection.pid,
        connection.fd,
        *address,
        shares_port=sock.getsockopt(*_REUSEPORT),
        reuses_address=connection.reuse,
        unread=_peek(sock, borrowed),
    )


def _events(sock: _socket.socket, wanted: int) -> int:
    return events(sock.fileno(), wanted) & wanted


def _peek(sock: _socket.socket, borrowed: Borrowed) -> bytes:
    if _events(sock, select.POLLPRI):
        raise ValueError("a TCP connection inside it has urgent data")
    size = unread(sock.fileno())
    if size and syscalls.answers_option(sock.fileno(), *PEEK_OFFSET, bytes(4)):  # for TCP since Linux 6.9
        borrowed.change(sock, PEEK_OFFSET, -1)
    data = sock.recv(MOST_UNREAD, _socket.MSG_PEEK | _socket.MSG_DONTWAIT) if size else b""
    if len(data) != size:
        raise InFlux(_FULL)
    return data


def _settle(sockets: list[_socket.socket]) -> None:
    """Wait until all data sent on these sockets has been acknowledged."""

    def arrived() -> bool:
        for sock in sockets:
            sock.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_QUICKACK, 1)
        return not any(unacknowledged(sock.fileno()) for sock in sockets)

    _until(arrived, _FULL)


def _until(done: Callable[[], bool], complaint: str) -> None:
    until = time.monotonic() + _SETTLES_S
    while not done():
        if time.monotonic() > until:
            raise InFlux(complaint)
        time.sleep(0.0005)


def restore(tasks: list[Task], pairs: list[SavedConnection], any_ports: bool = False) -> None:
    """Reconnect the saved pairs of TCP sockets, which CRIU restored closed.  Raises OSError or ValueError.

    All other closed connections are made to report a reset.  CRIU leaves them at a clean end of file, so a program
    would take half a download for all of it.  `any_ports`: see `connect`.
    """
    borrowed, saved = Borrowed(), {(end.pid, end.fd) for pair in pairs for end in (pair.first, pair.second) if end}
    try:
        for one in tcp.connections(tasks, (tcp.CLOSED,)):
            if (one.pid, one.fd) not in saved:
                _reset(borrowed, one.pid, one.fd)
    finally:
        borrowed.give_back()
    connect(tasks, pairs, any_ports)


def connect(tasks: list[Task], pairs: list[SavedConnection], any_ports: bool = False) -> None:
    """Connect the saved pairs, and send their unread data.  After one with `any_ports`, another call may follow."""
    borrowed = Borrowed()
    try:
        for one in tcp.connections(tasks, (_LISTEN,)) if pairs else ():  # accepted connections have the ports of these
            _deafen(borrowed.take(one.pid, one.fd), borrowed)
        for pair in pairs:
            if pair.second is None:
                _finish(borrowed, pair.first)
                continue
            near, far = _connected(borrowed, pair.first, pair.second, any_ports=any_ports)
            _send(near, pair.second.unread)
            _send(far, pair.first.unread)
            for sock, what in zip((near, far), pair.shut, strict=True):
                if what:
                    sock.shutdown(what - 1)
            if any(pair.shut):
                _settle([near, far])
    finally:
        borrowed.give_back()


def _connected(borrowed: Borrowed, *ends: End, any_ports: bool = False) -> list[_socket.socket]:
    """Connect two sockets at their old addresses, or with `any_ports` at free ports of their old hosts.

    connect() gives one port to many connections with different peers, and bind() refuses such a port.  So that end
    gets it from connect() again.
    """
    sockets, taken = [], None
    for end in ends:
        try:
            sockets.append(_bound(borrowed, end, any_port=any_ports))
        except _PortTaken as error:
            if any_ports or taken or not _pin_port(borrowed, end):
                raise
            sockets.append(borrowed.take(end.pid, end.fd))
            taken = error
    try:
        _join(*sorted(sockets, key=lambda sock: bool(sock.getsockname()[1])))
    except InFlux as error:
        raise taken or error from None
    if taken and [sock.getsockname()[1] for sock in sockets] != [end.port for end in ends]:
        raise taken  # the kernel ignores a range outside of its own
    return sockets


def _pin_port(borrowed: Borrowed, end: End) -> bool:
    """Force connect() to use this local address and port; return False before Linux 6.3."""
    sock = borrowed.take(end.pid, end.fd)
    try:
        borrowed.change(sock, _PORT_RANGE, *struct.unpack("i", struct.pack("HH", end.port, end.port)))
        borrowed.change(sock, _BIND_NO_PORT, 1)
        sock.bind(_address(sock, end.host, 0))
    except OSError:
        return False
    return True


def _finish(borrowed: Borrowed, end: End) -> None:
    """Give a socket a finished connection with its unread data.  The socket keeps its address if that is free."""
    here = end.host if is_loopback(end.host) else "::1" if ":" in end.host else "127.0.0.1"
    try:
        sock = _bound(borrowed, msgspec.structs.replace(end, host=here))
    except ValueError:
        sock = borrowed.take(end.pid, end.fd)
    peer = _socket.socket(_socket.AF_INET6 if ":" in here else _socket.AF_INET)
    try:
        if tcp.plain(sock.getsockname()) != (here, end.port):
            sock.bind(_address(sock, here, 0))
        peer.setblocking(False)
        peer.setsockopt(*_REUSEPORT, 1)
        peer.bind(_address(peer, here, 0))
        _join(sock, peer)
        _send(peer, end.unread)
        peer.shutdown(_socket.SHUT_WR)
        _until(lambda: bool(_events(sock, select.POLLRDHUP)), _FULL)
        sock.shutdown(_socket.SHUT_WR)  # last, so that TIME_WAIT keeps our port and not the job's
        _settle([sock])
    finally:
        peer.close()


def _reset(borrowed: Borrowed, pid: int, fd: int) -> None:
    """Reset a socket by connecting it to a temporary listener and closing that listener without accepting."""
    if not _events(sock := borrowed.take(pid, fd), select.POLLRDHUP):
        return  # it was never connected
    syscalls.disconnect(sock.fileno())
    os.set_blocking(sock.fileno(), False)
    listener = _socket.socket()
    try:
        if sock.family == _socket.AF_INET6 and sock.getsockopt(*_ONLY_SIX):
            sock.setsockopt(*_ONLY_SIX, 0)
        listener.bind(_address(listener, RESETTER, 0))
        listener.listen()
        sock.connect_ex(_address(sock, RESETTER, listener.getsockname()[1]))
        _until(lambda: bool(_events(listener, select.POLLIN)), _CHANGING)
    except OSError, InFlux:  # a firewall on loopback; unconnected, it fails each call with ENOTCONN
        syscalls.disconnect(sock.fileno())
        return
    finally:
        listener.close()
    _until(lambda: bool(_events(sock, select.POLLERR)), _CHANGING)


def _bound(borrowed: Borrowed, end: End, any_port: bool = False) -> _socket.socket:
    if not is_loopback(end.host) or not 0 < end.port < 1 << 16:
        raise ValueError("a TCP connection in the image leads out of the job")
    sock = borrowed.take(end.pid, end.fd)
    os.set_blocking(sock.fileno(), False)
    syscalls.disconnect(sock.fileno())  # CRIU has shut it down, and set these two options
    sock.setsockopt(*_REUSEPORT, bool(end.shares_port))
    sock.setsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEADDR, bool(end.reuses_address))
    borrowed.change(sock, _REUSEPORT, 1)
    try:
        sock.bind(_address(sock, end.host, 0 if any_port else end.port))
    except OSError as error:
        raise _PortTaken(f"port {end.port} of a TCP connection inside it: {error.strerror}") from error
    return sock


def _address(sock: _socket.socket, host: str, port: int) -> tuple[bytes, int]:
    mapped = sock.family == _socket.AF_INET6 and ":" not in host
    return (f"::ffff:{host}" if mapped else host).encode(), port  # text would load a codec


def _join(near: _socket.socket, far: _socket.socket) -> None:
    """Open a connection from both ends at once, so that no listener accepts it.

    The first SYN must vanish without an answer.  So it goes to a listener that drops all packets.
    """
    there = tcp.plain(far.getsockname())
    deaf = _socket.socket(_socket.AF_INET6 if ":" in there[0] else _socket.AF_INET)
    try:
        _deafen(deaf, Borrowed())
        deaf.setsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEADDR, 1)
        deaf.bind(_address(deaf, *there))
        deaf.listen()

        def connected() -> bool:
            if (first := near.connect_ex(_address(near, *there))) == errno.EADDRNOTAVAIL:
                return False
            second = far.connect_ex(_address(far, *tcp.plain(near.getsockname())))
            return {first, second} <= {0, errno.EISCONN}

        _until(connected, "a TCP connection inside it could not be opened again")
    finally:
        deaf.close()


def _deafen(listener: _socket.socket, borrowed: Borrowed) -> None:
    """Make a listener share its port and drop all packets, by requiring the maximum TTL."""
    borrowed.change(listener, _REUSEPORT, 1)
    for option in least_hops(listener):
        borrowed.change(listener, option, NEVER_MET)


def least_hops(sock: _socket.socket) -> tuple[tuple[int, int], ...]:
    """Return the socket options that set this socket's minimum TTL or hop count."""
    return (_MINTTL, _MINHOPCOUNT) if sock.family == _socket.AF_INET6 else (_MINTTL,)


def _send(sock: _socket.socket, data: bytes) -> None:
    if data and sock.send(data, _socket.MSG_NOSIGNAL) != len(data):
        raise ValueError("the unread data does not fit into one of its internal TCP connections")
