"""Listening on a free port among those that a firewall lets through."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterable


def listen_first(host: str, ports: Iterable[int], backlog: int) -> socket.socket:
    """Listen on the first free one of these ports, else on any.  Raises OSError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    for port in ports:
        with contextlib.suppress(OSError):
            return socket.create_server((host, port), family=family, backlog=backlog)
    return socket.create_server((host, 0), family=family, backlog=backlog)
