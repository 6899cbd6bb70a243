"""Measures TCP queues, and decides which connections a pod can reopen (`capture/kinds/network/loopback.py`)."""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import fcntl
import struct
import termios

MOST_UNREAD = 128 << 10
"""The number of bytes that fit into a new connection under Linux's default limits."""
RESETTER = "127.79.77.1"
"""The peer of a connection that a move has closed."""
_SO_PEERNAME = 28
_NOT_SENT = 0x894B  # SIOCOUTQNSD


def unread(fd: int) -> int:
    """Return the number of unread bytes in a socket."""
    return _count(fd, termios.FIONREAD)


def unacknowledged(fd: int) -> int:
    """Return the number of bytes written to a socket that the peer has not acknowledged."""
    return _count(fd, termios.TIOCOUTQ)


def congested(fd: int) -> bool:
    """Return whether a TCP connection has more queued data than could be replayed into a new one."""
    return unread(fd) > MOST_UNREAD or _count(fd, _NOT_SENT) > 0


def is_loopback(host: str) -> bool:
    """Return whether `host` is a loopback address."""
    try:
        return host == "::1" or _socket.inet_pton(_socket.AF_INET, host)[0] == 127
    except OSError:
        return False


def closed_by_move(sock: _socket.socket) -> bool:
    """Return whether a move reset this TCP socket, without reading its pending error, which would clear it."""
    size, place = (28, slice(20, 24)) if sock.family == _socket.AF_INET6 else (16, slice(4, 8))
    try:
        return sock.getsockopt(_socket.SOL_SOCKET, _SO_PEERNAME, size)[place] == _socket.inet_aton(RESETTER)
    except OSError:
        return False


def _count(fd: int, request: int) -> int:
    return int(struct.unpack("i", fcntl.ioctl(fd, request, bytes(4)))[0])
