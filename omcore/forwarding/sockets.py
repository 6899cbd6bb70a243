"""Carries the sockets between a worker and its job: CRIU restores them unconnected, and the shim reconnects them.

They stay the same open files, so descriptors and epoll sets need no change.  `relays.py` has their other ends.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import os
from collections.abc import Iterable

from omcore.capture import criu_images, image_entries, pod_processes
from omcore.capture.criu_fields import UNIX_SOCKET, FileEntry, UnixSocket
from omcore.capture.kinds.network import tcp
from omcore.forwarding.worker_state import (
    LeavingSocket,
    SavedSocket,
)
from omcore.host.linux import procfs, syscalls

UNIX_PEER, TCP_PEER = "/run/omview/relay", "127.79.77.2"
"""By these addresses preflight knows a socket that leads to a worker's server."""
MOST = 32
"""The maximum number of relayed sockets in a worker; each can block two of the deputy's threads."""
CLOSING = "one of its connections with its job is half closed"
_CONNECT_S, _BUFFER = 5.0, 128 << 10


def find(pids: Iterable[int], inodes: Iterable[int]) -> dict[int, tuple[int, int]]:
    """Return a process and a descriptor for each of these sockets that is open."""
    links = {f"socket:[{inode}]": inode for inode in inodes}
    return {links[link]: (pid, fd) for pid, fd, link in procfs.descriptors(pids if links else ()) if link in links}


def _connections(pids: list[int]) -> set[int]:
    return {one.inode for one in tcp.connections(procfs.stats(pids))}


def criu_words(pids: list[int], inodes: list[int]) -> list[str]:
    """Return the options that let CRIU dump these sockets without their peers."""
    over_tcp = _connections(pids).intersection(inodes) if inodes else set()
    return [f"--external=unix[{inode}]" for inode in inodes if inode not in over_tcp] + ["--tcp-close"] * bool(over_tcp)


def disconnect(images: int, pids: list[int], rows: list[LeavingSocket]) -> list[SavedSocket]:
    """Mark a worker's relayed sockets as unconnected in the finished images; raises OSError or ValueError."""
    if not rows:
        return []
    places, connections = find(pids, (one.inode for one in rows)), _connections(pids)
    if len(places) != len(rows):
        raise ValueError(CLOSING)
    if not connections.isdisjoint(places):
        if not connections <= places.keys():  # CRIU has left all of them out
            raise ValueError("it has TCP connections both with its job and with others")
        criu_images.write_relay(images, {"loopback": []} | criu_images.read_relay(images) | {"tcp": "inner"})
    with image_entries.editing(images, FileEntry) as files:
        for sock in (file.unix_socket for file in files if file.kind == UNIX_SOCKET):
            if sock.inode in places:
                if sock.shutdown:
                    raise ValueError(CLOSING)
                sock.state = tcp.CLOSED
                sock.criu_flags = sock.peer = 0
        files[:] = [file for file in files if not _is_external(file)]
    return [SavedSocket(*places[one.inode], one.kept, one.incoming, one.outgoing) for one in rows]


def _is_external(file: FileEntry) -> bool:
    return file.kind == UNIX_SOCKET and bool(file.unix_socket.criu_flags & UnixSocket.EXTERNAL)


def connect(pid: int, fd: int) -> int:
    """Connect a restored socket, and return a descriptor of the other end; raises OSError or ValueError."""
    for _, _, sock in pod_processes.borrow_sockets([(pid, fd)]):
        unix, blocking = sock.family == _socket.AF_UNIX, os.get_blocking(sock.fileno())
        listener = _socket.socket(_socket.AF_UNIX if unix else _socket.AF_INET)
        try:
            listener.settimeout(_CONNECT_S)
            sock.settimeout(_CONNECT_S)
            return _connect_unix(sock, listener) if unix else _connect_tcp(sock, listener)
        finally:
            os.set_blocking(sock.fileno(), blocking)
            listener.close()
    raise ValueError(f"descriptor {fd} of process {pid} is not a socket")


def _connect_unix(sock: _socket.socket, listener: _socket.socket) -> int:
    listener.bind(UNIX_PEER)
    try:
        listener.listen()
        sock.connect(UNIX_PEER)
    finally:
        os.unlink(UNIX_PEER)
    return syscalls.accept(listener.fileno())


def _connect_tcp(sock: _socket.socket, listener: _socket.socket) -> int:
    syscalls.disconnect(sock.fileno())
    if ipv6 := sock.family == _socket.AF_INET6:
        sock.setsockopt(_socket.IPPROTO_IPV6, _socket.IPV6_V6ONLY, 0)
    for option in (_socket.SO_SNDBUF, _socket.SO_RCVBUF):  # what is in them must go along with the next move
        listener.setsockopt(_socket.SOL_SOCKET, option, _BUFFER)
    listener.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
    listener.bind((TCP_PEER.encode(), 0))  # text would load a codec
    listener.listen()
    sock.connect((("::ffff:" * ipv6 + TCP_PEER).encode(), listener.getsockname()[1]))
    fd, caller = listener._accept()  # type: ignore[attr-defined]  # `socket` wraps it
    if caller != tcp.plain(sock.getsockname()):
        os.close(fd)
        raise ValueError("another program connected to its server's port")
    return int(fd)
