"""ZeroMQ sockets with our security settings, after a check of the library's version."""

from __future__ import annotations

import contextlib
import functools
import ipaddress
import itertools
import os
import socket
import struct
import sys
from collections.abc import Container

import msgspec
import zmq

from omcore.cluster.transport.base import MAX_FRAME_BYTES
from omcore.cluster.transport.zap import DOMAIN, ZAP_ENFORCE_DOMAIN
from omcore.errors import TransportError
from omcore.keys.keys import NodeKey
from omcore.keys.tokens import join_address, split_address
from omcore.types import NodeId

type Socket = zmq.Socket[bytes]
type Context = zmq.Context[zmq.Socket[bytes]]

CONNECT_MS = 3000
_OPTIONS = {
    zmq.LINGER: 0,
    zmq.IPV6: 1,
    zmq.MAXMSGSIZE: MAX_FRAME_BYTES,  # 400 MiB were taken from 20 strangers without it
    zmq.RCVHWM: 16,  # a flood costs 4 MiB a member
    zmq.SNDHWM: 64,
    zmq.HANDSHAKE_IVL: 3000,
    # The kernel finds dead connections, not ZMQ_HEARTBEAT_IVL: libzmq aborts the process if it has to send a
    # heartbeat on a connection that was reset while its receive queue was full.
    zmq.TCP_KEEPALIVE: 1,
    zmq.TCP_KEEPALIVE_IDLE: 10,
    zmq.TCP_KEEPALIVE_INTVL: 5,
    zmq.TCP_MAXRT: 30_000,  # TCP_USER_TIMEOUT, in ms: for data and keepalives that are not acknowledged
    zmq.BACKLOG: 256,
    zmq.RECONNECT_IVL: -1,  # the transport redials, with jitter
    zmq.CONNECT_TIMEOUT: CONNECT_MS,
}
_ENDED = zmq.EVENT_DISCONNECTED | zmq.EVENT_CLOSED | zmq.EVENT_CONNECT_RETRIED
_FAILED = zmq.EVENT_HANDSHAKE_FAILED_AUTH | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL


OLDEST = (4, 3, 5)
"""Of libzmq; older ones overflow before the login (CVE-2019-13132)."""


def library() -> tuple[tuple[int, ...], bool]:
    """Return the version of libzmq, and whether it was built with CURVE."""
    return zmq.zmq_version_info(), bool(zmq.has("curve"))


def new_context() -> Context:
    """Create a context with one I/O thread and one authenticator.  Raises TransportError for an old libzmq."""
    if zmq.zmq_version_info() < OLDEST:
        raise TransportError(f"libzmq {zmq.zmq_version()} is too old to be safe", "pip install -U pyzmq")
    return zmq.Context()


def server_socket(context: Context, key: NodeKey) -> Socket:
    """Create a ROUTER that accepts the keys of the context's authenticator; not bound yet."""
    socket = _socket(context, zmq.ROUTER)
    socket.setsockopt(zmq.ROUTER_MANDATORY, 1)  # tells of a connection that has ended
    socket.setsockopt(zmq.CURVE_SERVER, 1)
    socket.setsockopt(zmq.CURVE_SECRETKEY, key.secret)
    socket.setsockopt(zmq.ZAP_DOMAIN, DOMAIN)
    socket.setsockopt(ZAP_ENFORCE_DOMAIN, 1)
    return socket


def client_socket(context: Context, key: NodeKey, server: NodeId) -> Socket:
    """Create a DEALER that talks only to the node with the key `server`; not connected yet."""
    socket = _socket(context, zmq.DEALER)
    socket.setsockopt(zmq.CURVE_SERVERKEY, bytes.fromhex(server))
    socket.setsockopt(zmq.CURVE_PUBLICKEY, key.public)
    socket.setsockopt(zmq.CURVE_SECRETKEY, key.secret)
    return socket


def _socket(context: Context, kind: int) -> Socket:
    socket = context.socket(kind)
    for option, value in _OPTIONS.items():
        socket.setsockopt(option, value)
    return socket


def endpoint(address: str) -> str:
    """Return ZeroMQ's name of "host:port"; port 0 means any.  Raises UsageError."""
    host, port = split_address(address)
    return f"tcp://{join_address(host, port)}" if port else f"tcp://{join_address(host, 0)[:-1]}*"


@functools.lru_cache(1024)
def plain_host(host: str) -> str:
    """Return an address as people write it: IPv4 mapped into IPv6 becomes IPv4 again."""
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return host
    mapped = ip.ipv4_mapped if isinstance(ip, ipaddress.IPv6Address) else None
    return str(mapped or ip)


class LinkEvent(msgspec.Struct, frozen=True):
    """An event of a connection that we opened: `up` or ended.  `refused`: the other node does not know our key."""

    up: bool
    refused: bool = False
    text: str = ""


_watches = itertools.count()


def watch(context: Context, socket: Socket) -> Socket:
    """Return a socket for the connection events of `socket`; close it after `socket.disable_monitor()`."""
    name = f"inproc://watch-{next(_watches)}"  # ids are used again while the old monitor still closes
    socket.monitor(name, zmq.EVENT_HANDSHAKE_SUCCEEDED | _ENDED | _FAILED)
    monitor = context.socket(zmq.PAIR)
    monitor.linger = 0
    monitor.connect(name)
    return monitor


def next_event(monitor: Socket, was_up: bool) -> LinkEvent | None:
    """Return the next handshake or disconnect event from a socket's monitor; None if none waits."""
    try:
        frames = monitor.recv_multipart(zmq.NOBLOCK)
    except zmq.Again:
        return None
    event, value = struct.unpack("=HI", frames[0])
    if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
        return LinkEvent(True)
    if event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
        return LinkEvent(False, value == 400, "it refused this node's key")
    if event & _FAILED:
        return LinkEvent(False, False, "wrong identity or not omview")
    if event == zmq.EVENT_DISCONNECTED:
        return LinkEvent(False, False, "the connection ended" if was_up else "wrong identity or not omview")
    return LinkEvent(False, False, "nothing answers at that address")


def dup_connection(fd: int, host: str, ports: Container[int] = range(65536)) -> socket.socket | None:
    """Duplicate a descriptor of libzmq if it is still a connection from `host` to one of `ports`; else return None.

    libzmq's thread may have closed the descriptor meanwhile, and any other file may have its number.
    """
    try:
        copy = os.dup(fd)
    except OSError:
        return None
    try:
        connection = socket.socket(fileno=copy)
    except OSError:  # not a socket
        os.close(copy)
        return None
    with contextlib.suppress(OSError):
        inet = connection.family in (socket.AF_INET, socket.AF_INET6)
        if inet and connection.getsockname()[1] in ports and plain_host(connection.getpeername()[0]) == host:
            return connection
    connection.close()
    return None


def connection_of(frame: zmq.Frame, address: str) -> socket.socket | None:
    """Return a duplicate of the TCP connection that a frame came by; None if it is gone."""
    try:
        return dup_connection(int(frame.get(zmq.SRCFD)), address)
    except zmq.ZMQError:
        return None


def shut(connection: socket.socket) -> None:
    """Close a connection whose socket belongs to libzmq."""
    # shutdown, never close of libzmq's own descriptor: that crashes it. Ours is a duplicate.
    with connection, contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def fails_closed(server: NodeKey, stranger: NodeKey) -> bool:
    """Try on the loopback whether a server socket without an authenticator refuses a stranger; blocks a moment."""
    context = new_context()
    try:
        listener, client = server_socket(context, server), client_socket(context, stranger, server.id)
        monitor = client.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | _FAILED)
        client.connect(f"tcp://127.0.0.1:{listener.bind_to_random_port('tcp://127.0.0.1')}")
        event = int.from_bytes(monitor.recv()[:2], sys.byteorder) if monitor.poll(CONNECT_MS) else 0
        client.disable_monitor()
        return event not in (0, zmq.EVENT_HANDSHAKE_SUCCEEDED)
    except zmq.ZMQError:
        return False
    finally:
        context.destroy(0)
