"""Whether the home has a route.  Without one passt drops a datagram silently, and a name lookup waits for seconds."""

from __future__ import annotations

import errno
import functools
import socket
import time

from omcore.host.linux.net.tap import HOME4, NAMES4, NAMES6

_NO_ROUTE = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


def has_route(target: bytes, port: int) -> bool:
    """Return False if a datagram could not leave this machine, as of a second ago at most."""
    return target in (HOME4, NAMES4, NAMES6) or _ask_kernel(target, port, int(time.monotonic()))


@functools.lru_cache(256)
def _ask_kernel(target: bytes, port: int, _second: int) -> bool:
    family = socket.AF_INET if len(target) == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect((socket.inet_ntop(family, target), port))  # this sends nothing
    except OSError as error:
        return error.errno not in _NO_ROUTE
    return True
