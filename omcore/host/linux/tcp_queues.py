"""What waits in a TCP socket, and which connections a pod can open again (`shim/carried/loopback.py`)."""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import fcntl
import struct
import termios

MOST_UNREAD = 128 << 10
"""So much fits into a new connection under Linux's default limits."""
RESETTER = "127.79.77.1"
"""The peer of a connection that a move has closed."""
_SO_PEERNAME = 28
_NOT_SENT = 0x894B  # SIOCOUTQNSD


def unread(fd: int) -> int:
    """Bytes that have arrived and wait for the program."""
    return _count(fd, termios.FIONREAD)


def unacknowledged(fd: int) -> int:
    """Bytes that the program has written and the other end has not confirmed."""
    return _count(fd, termios.TIOCOUTQ)


def congested(fd: int) -> bool:
    """Whether a connection holds more than a new one could be given."""
    return unread(fd) > MOST_UNREAD or _count(fd, _NOT_SENT) > 0


def is_loopback(host: str) -> bool:
    """Whether this is an address that every node has."""
    try:
        return host == "::1" or _socket.inet_pton(_socket.AF_INET, host)[0] == 127
    except OSError:
        return False


def closed_by_move(sock: _socket.socket) -> bool:
    """Whether its error, which only reading would show and clear, is the reset that a move has given it."""
    size, place = (28, slice(20, 24)) if sock.family == _socket.AF_INET6 else (16, slice(4, 8))
    try:
        return sock.getsockopt(_socket.SOL_SOCKET, _SO_PEERNAME, size)[place] == _socket.inet_aton(RESETTER)
    except OSError:
        return False


def _count(fd: int, request: int) -> int:
    return int(struct.unpack("i", fcntl.ioctl(fd, request, bytes(4)))[0])
