"""One listening ZeroMQ socket with one of this node's keys, and its addresses.

While this node's key is being replaced there are two.  They share the authenticator.  Whoever connects proves to know
the key of that socket.
"""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Sequence

import zmq

from omcore.cluster.transport.curve_sockets import Context, endpoint, plain_host, server_socket
from omcore.config import ENGINE_PORTS
from omcore.errors import TransportError
from omcore.keys.keys import NodeKey
from omcore.keys.tokens import join_address, split_address


class Listener:
    """A listening socket.  `bound` are its "host:port"s; `number` tells the two apart during a key rotation."""

    def __init__(self, context: Context, key: NodeKey, number: int) -> None:
        self.key = key
        self.number = number
        self.bound: tuple[str, ...] = ()
        self.socket = server_socket(context, key)
        self._context = context
        self._pending: set[str] = set()  # those of `bound` that `rebind` has yet to open

    @property
    def fd(self) -> int:
        """The descriptor that the event loop watches."""
        return self.socket.fileno()

    def bind(self, addresses: Sequence[str]) -> None:
        """Open more addresses (port 0: any; a port in use: the next free one).

        Raises TransportError that names the address.
        """
        for address in addresses:
            self.bound = (*self.bound, self._bind(address))

    def take_over(self, addresses: Sequence[str]) -> tuple[str, ...]:
        """Bind the addresses of the listener of a retired key, listing them first; return those still in use."""
        taken = []
        for address in reversed(addresses):
            try:
                self.bound = (self._bind(address, exactly=True), *self.bound)
            except TransportError:
                taken.append(address)
        return tuple(reversed(taken))

    def start_over(self) -> None:
        """Replace the socket, which drops its connections and unread messages.  `rebind` opens its addresses again."""
        self.socket.close(0)
        self.socket = server_socket(self._context, self.key)
        self._pending = set(self.bound)

    def rebind(self) -> bool:
        """Open the addresses that `start_over` closed; False while libzmq's thread or another program has one."""
        for address in tuple(self._pending):
            with contextlib.suppress(TransportError):
                self._bind(address, exactly=True)
                self._pending.remove(address)
        return not self._pending

    def _bind(self, address: str, exactly: bool = False) -> str:
        host, port = split_address(address)
        if port and self.bound and not exactly:
            port = max(port, split_address(self.bound[-1])[1])  # one port for all addresses, if it can be
        for candidate in range(port, port + (1 if exactly or not port else ENGINE_PORTS)):
            try:
                self.socket.bind(endpoint(join_address(host, candidate)))
            except zmq.ZMQError as error:
                if error.errno == errno.EADDRINUSE:
                    continue
                raise TransportError(f"cannot listen at {address}: {error.strerror}") from error
            last = self.socket.getsockopt(zmq.LAST_ENDPOINT)
            assert isinstance(last, bytes)
            bound_host, bound_port = split_address(last.rstrip(b"\0").decode().removeprefix("tcp://"))
            return join_address(plain_host(bound_host), bound_port)
        raise TransportError(f"cannot listen at {address}: the port is taken", "name another port")

    def unbind(self, addresses: Sequence[str] | None = None) -> None:
        """Close these addresses (None: all), and the connections that came in through them."""
        given = self.bound if addresses is None else tuple(address for address in self.bound if address in addresses)
        for address in given:
            if address in self._pending:
                self._pending.remove(address)
                continue
            host, port = split_address(address)
            try:
                self.socket.unbind(endpoint(address))
            except zmq.ZMQError:  # bound under its IPv6-mapped name
                self.socket.unbind(f"tcp://[::ffff:{host}]:{port}")
        self.bound = tuple(address for address in self.bound if address not in given)

    def receive(self) -> list[zmq.Frame] | None:
        """Return the frames of the next message; None if there is none now."""
        try:
            return self.socket.recv_multipart(zmq.NOBLOCK, copy=False)
        except zmq.Again:
            return None

    def readable(self) -> bool:
        """Return True if a message waits.  This also rearms libzmq's edge-triggered descriptor."""
        return bool(int(self.socket.getsockopt(zmq.EVENTS)) & zmq.POLLIN)

    def close(self) -> None:
        """Close the listener and all its connections."""
        self.socket.close(0)
