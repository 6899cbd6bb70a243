"""Limits how many connections other members have to this node.

Each member opens at most `MAX_DIALS` connections, so on average as many come in.  But a node that all others happen to
need would have one from each.  So beyond `MAX_INBOUND` the one silent longest is closed; the other side connects again
when it has something to send.  libzmq does not tell who is connected; messages show it.
"""

from __future__ import annotations

from collections import OrderedDict

from omcore.cluster.transport.curve_sockets import dup_connection, shut

MAX_INBOUND = 256


class Inbound:
    """The descriptors of members' incoming connections, least recently used first.

    They belong to libzmq and may be closed or reused at any time; nothing is held open.
    """

    def __init__(self, most: int = MAX_INBOUND) -> None:
        self.most = most
        self.ports: frozenset[int] = frozenset()  # those we listen on
        self._hosts: OrderedDict[int, str] = OrderedDict()

    def heard(self, fd: int, host: str) -> None:
        """Record a message from `host` on `fd`, and shut down the longest idle connections beyond the limit."""
        if fd in self._hosts:
            self._hosts.move_to_end(fd)
        self._hosts[fd] = host
        while len(self._hosts) > self.most:
            old, old_host = self._hosts.popitem(last=False)
            connection = dup_connection(old, old_host, self.ports)
            if connection:
                shut(connection)

    def count(self) -> int:
        """Return how many connections are open now."""
        for fd, host in tuple(self._hosts.items()):
            connection = dup_connection(fd, host, self.ports)
            if connection:
                connection.close()
            else:
                del self._hosts[fd]
        return len(self._hosts)
