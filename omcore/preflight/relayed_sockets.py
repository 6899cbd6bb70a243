"""Finds the sockets of a worker that can be relayed: see `forwarding/relays.py`.  Blocking."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterable

from omcore.capture.kinds.network import tcp
from omcore.capture.pod_processes import borrow_sockets
from omcore.forwarding import sockets
from omcore.host.linux import procfs
from omcore.host.linux.net import socket_state
from omcore.host.linux.net.sockets import Sock
from omcore.host.linux.net.tcp_queues import is_loopback
from omcore.preflight.outsiders import Members
from omcore.types import replace


def find(tree: tuple[int, ...], job: Iterable[int]) -> tuple[int, ...]:
    """Return the inodes of stream sockets with one end only in this tree and the other only in the rest of its job."""
    members = Members(tree[0], tree)
    rest = {pid for pid in job if pid not in members}
    own, others = _inodes(tree), _inodes(rest)
    peers = {one.ends[::-1] for one in tcp.connections(procfs.stats(rest)) if one.ends and one.inode not in own}
    connected = tcp.connections(procfs.stats(tree), (tcp.ESTABLISHED,))
    found = {one.inode for one in connected if one.ends and one.ends in peers and is_loopback(one.ends[0][0])}
    unix_peers, only_others = socket_state.Peers(len(own)), others - own
    for _, _, sock in borrow_sockets(procfs.sockets(tree)):
        with contextlib.suppress(OSError):
            inode = os.fstat(sock.fileno()).st_ino
            if (sock.family, sock.type) != (socket.AF_UNIX, socket.SOCK_STREAM) or sock.getsockname():
                continue
            passes = procfs.fdinfo("self", sock.fileno()).get("scm_fds", "0") != "0"
            passes |= bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED))
            if not passes and unix_peers.of(inode) in only_others:
                found.add(inode)
    return tuple(sorted(found - others))[: sockets.MOST]


def _inodes(pids: Iterable[int]) -> set[int]:
    return {int(link[8:-1]) for _, _, link in procfs.descriptors(pids) if link.startswith("socket:[")}


def marked(found: list[Sock], inodes: Iterable[int]) -> list[Sock]:
    """Return a worker's sockets, marking those in `inodes` and those to its server as relayed."""

    def is_relayed(sock: Sock) -> bool:
        return sock.inode in inodes or sock.peer == sockets.UNIX_PEER or sock.peer.startswith(f"{sockets.TCP_PEER}:")

    return [replace(sock, state="relayed", external=False) if is_relayed(sock) else sock for sock in found]
