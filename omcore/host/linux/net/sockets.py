"""Lists a job's sockets and finds their peers.

Each socket is queried, through a descriptor borrowed with pidfd_getfd for some microseconds: /proc/net/tcp would
take 5 ms and shows another network namespace. Where that call is forbidden /proc/PID/net is read instead.
"""

from __future__ import annotations

import os
import select
import socket
import stat
import struct
import sys
from collections.abc import Container, Mapping

import msgspec

from omcore.common.libc import libc
from omcore.host.linux.call_numbers import NATIVE
from omcore.host.linux.net import socket_state, tcp_queues
from omcore.types import replace

_TCP_CLOSE, _TCP_LISTEN = 7, 10
_TCP_RENEWABLE = (1, 4, 5, 8)  # established, or closed in one direction
_UNIX_CONNECTED = "03"
_IPPROTO_MPTCP = 262
_SO_TYPE, _SO_PROTOCOL, _SO_DOMAIN = 3, 38, 39
_TCP_ULP = 31
_PHASES = dict(
    enumerate("established syn_sent syn_recv fin_wait1 fin_wait2 time_wait close close_wait last_ack".split(), 1)
) | {10: "listen", 11: "closing"}
_FAMILIES = {15: "key", 16: "netlink", 21: "rds", 31: "bluetooth", 44: "xdp"}  # Python has no name for them, or two
_SORTS = {
    "tcp": "inet/stream/6",
    "mptcp": "inet/stream/262",
    "udp": "inet/dgram/17",
    "ping": "inet/dgram/1",
    "raw": "inet/raw",
    "unix": "unix/dgram",
    "unix-stream": "unix/stream",
}
_UNACKED = slice(24, 28)  # in struct tcp_info: for a listener the length of its queue


class Sock(msgspec.Struct, frozen=True):
    """One socket of a job."""

    owner: str  # "curl 4711"
    kind: str  # "tcp" "multipath" "udp" "unix" "netlink" "packet" "raw" or the number of another family
    state: str = ""  # tcp: "established" (anything but closed or listening), "listen", "closed"; unix: "connected"
    local: str = ""  # "host:port" or a path
    peer: str = ""  # "host:port", or the name of the process at the other end
    external: bool = False  # unix: the other end is outside the job
    port: int = 0  # of a listener
    own_net: bool = False  # in a network namespace that is not the engine's
    inside: bool = False  # tcp: both ends are the job's
    waiting: int = 0  # of a listener: connections that it has not accepted yet
    trouble: str = ""  # what of its state CRIU cannot save, see `socket_state`
    renewable: bool = False  # tcp: open in at least one direction, on loopback, with little unread
    sort: str = ""  # family, type and protocol, as far as they differ in kind: "inet/stream/6", "unix/dgram", "netlink"
    phase: str = ""  # tcp: the kernel's name of its state
    layer: str = ""  # tcp: the protocol that the kernel speaks on top of it, such as "tls"
    inode: int = 0


class SocketReader:
    """Reads the sockets of a process tree. `inodes` maps each socket's inode to one (pid, fd, owner) that holds it."""

    def __init__(self, inodes: Mapping[int, tuple[int, int, str]], pids: Container[int]) -> None:
        self._inodes = inodes
        self._pids = pids
        self._peers = socket_state.Peers(len(inodes))
        self._here = os.readlink("/proc/self/ns/net")
        self._tables: dict[str, dict[int, list[str]]] = {}

    def read(self) -> list[Sock]:
        """Describe every socket of the tree; those that close meanwhile are left out."""
        found = []
        for inode, (pid, fd, owner) in self._inodes.items():
            try:
                own_net = os.readlink(f"/proc/{pid}/ns/net") != self._here
                borrowed = _borrow(pid, fd)
            except ProcessLookupError, FileNotFoundError:
                continue
            if borrowed is None:
                sock = replace(self._from_tables(pid, inode, owner, own_net), sort=_sort_by_name(pid, fd))
            else:
                with borrowed:
                    sock = self._ask(borrowed, inode, owner, own_net)
                    trouble = socket_state.trouble(borrowed, inode, own_net, self._inodes, self._peers)
                    sock = replace(sock, trouble=trouble, sort=_sort(borrowed))
            found.append(replace(sock, inode=inode))
        return _paired(found)

    def _ask(self, sock: socket.socket, inode: int, owner: str, own_net: bool) -> Sock:
        family, kind = sock.family, sock.type
        if family == socket.AF_UNIX:
            return self._unix(sock, inode, owner, own_net)
        if family in (socket.AF_INET, socket.AF_INET6):
            if kind == socket.SOCK_STREAM:
                return _tcp(sock, owner, own_net)
            name = "udp" if kind == socket.SOCK_DGRAM else "raw"
            return Sock(owner, name, local=_address(sock.getsockname()), own_net=own_net)
        names = {int(socket.AF_NETLINK): "netlink", int(socket.AF_PACKET): "packet"}
        return Sock(owner, names.get(int(family), f"family {int(family)}"), own_net=own_net)

    def _unix(self, sock: socket.socket, inode: int, owner: str, own_net: bool) -> Sock:
        local = _path(sock.getsockname())
        try:
            other = _path(sock.getpeername())
        except OSError:
            return Sock(owner, "unix", local=local, own_net=own_net)  # not connected
        peer = None if own_net else self._peers.of(inode)
        pid = struct.unpack("iII", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
        # Another network namespace, or not accepted yet: who made the other end? Nobody, if that one has ended.
        made_inside = pid in self._pids or (pid > 0 and not os.path.exists(f"/proc/{pid}"))
        inside = peer in self._inodes if peer else made_inside or (not own_net and _hung_up(sock))
        # Both ends of a pair name the process that made it, as tmux's client does for its server.
        name = "" if inside else other or (f"process {pid}" if pid > 0 and not made_inside else "another program")
        return Sock(owner, "unix", "connected", local, name, not inside, own_net=own_net)

    # -- without pidfd_getfd ------------------------------------------------------------------------------

    def _from_tables(self, pid: int, inode: int, owner: str, own_net: bool) -> Sock:
        for table in ("tcp", "tcp6", "udp", "udp6"):
            row = self._table(pid, table, 9).get(inode)
            if row is not None and table.startswith("udp"):
                return Sock(owner, "udp", own_net=own_net)
            if row is not None:
                state = _tcp_state(int(row[3], 16))
                port = int(row[1].rpartition(":")[2], 16)
                return Sock(owner, "tcp", state, port=port if state == "listen" else 0, own_net=own_net)
        row = self._table(pid, "unix", 6).get(inode)
        if row is None:
            return Sock(owner, "netlink", own_net=own_net)
        local = row[7] if len(row) > 7 else ""
        if row[5] != _UNIX_CONNECTED or row[3] != "00000000":
            return Sock(owner, "unix", local=local, own_net=own_net)
        peer = None if own_net else self._peers.of(inode)
        outside = peer is not None and peer not in self._inodes
        return Sock(owner, "unix", "connected", local, "another program" if outside else "", outside)

    def _table(self, pid: int, name: str, column: int) -> dict[int, list[str]]:
        if name not in self._tables:
            try:
                with open(f"/proc/{pid}/net/{name}", encoding="utf-8", errors="surrogateescape") as file:
                    rows = [line.split() for line in file.readlines()[1:]]
            except OSError:
                rows = []
            self._tables[name] = {int(row[column]): row for row in rows if len(row) > column}
        return self._tables[name]


def _hung_up(sock: socket.socket) -> bool:
    """Return whether a connection is shut down both ways, as when sssd drops an idle one that its library keeps."""
    return socket_state.has_event(sock, select.POLLHUP)


def _paired(found: list[Sock]) -> list[Sock]:
    """Mark the TCP connections that have both ends in the list as `inside`."""
    ends = {(sock.local, sock.peer) for sock in found if sock.kind == "tcp" and sock.peer}
    return [
        replace(sock, inside=True) if sock.kind == "tcp" and sock.peer and (sock.peer, sock.local) in ends else sock
        for sock in found
    ]


def _borrow(pid: int, fd: int) -> socket.socket | None:
    """Return a duplicate of another process's socket; None where the kernel or a filter forbids that."""
    pidfd = os.pidfd_open(pid)
    try:
        copy = libc.syscall(NATIVE["pidfd_getfd"], pidfd, fd, 0)
    finally:
        os.close(pidfd)
    if copy < 0:
        return None
    if not stat.S_ISSOCK(os.fstat(copy).st_mode):  # the socket was closed, and a file has its number now
        os.close(copy)
        raise FileNotFoundError(f"/proc/{pid}/fd/{fd}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, fileno=copy) as any_kind:  # Python cannot tell all kinds
        family, kind, protocol = (
            any_kind.getsockopt(socket.SOL_SOCKET, option) for option in (_SO_DOMAIN, _SO_TYPE, _SO_PROTOCOL)
        )
        return socket.socket(family, kind, protocol, any_kind.detach())


def _tcp(sock: socket.socket, owner: str, own_net: bool) -> Sock:
    local = sock.getsockname()
    if sock.proto == _IPPROTO_MPTCP:
        return Sock(owner, "multipath", local=_address(local), own_net=own_net)
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 28)
        state = _tcp_state(info[0])
    except OSError:
        return Sock(owner, f"protocol {sock.proto}", own_net=own_net)
    peer = ""
    if state == "established":
        try:
            peer = _address(sock.getpeername())
        except OSError:
            peer = "somebody"  # closing
    port = int(local[1]) if state == "listen" else 0
    waiting = int.from_bytes(info[_UNACKED], sys.byteorder) if port else 0
    near = tcp_queues.is_loopback(local[0].removeprefix("::ffff:"))
    renewable = near and info[0] in _TCP_RENEWABLE and not tcp_queues.congested(sock.fileno())
    found = Sock(
        owner, "tcp", state, _address(local), peer, port=port, own_net=own_net, waiting=waiting, renewable=renewable
    )
    return replace(found, phase=_PHASES.get(info[0], str(info[0])), layer=_layer(sock))


def _sort(sock: socket.socket) -> str:
    family, kind = (
        getattr(value, "name", "").partition("_")[2].lower() or str(value) for value in (sock.family, sock.type)
    )
    if family in ("inet", "inet6"):
        return "inet/raw" if kind == "raw" else f"inet/{kind}/{sock.proto}"
    return f"unix/{kind}" if family == "unix" else _FAMILIES.get(sock.family, family)


def _sort_by_name(pid: int, fd: int) -> str:
    """Classify a socket that cannot be borrowed, by its kernel protocol name; return "" if it has been closed."""
    try:
        name = os.getxattr(f"/proc/{pid}/fd/{fd}", "system.sockprotoname").rstrip(b"\0").decode(errors="replace")
    except OSError:
        return ""
    name = name.lower().removesuffix("v6").removeprefix("af_")
    return _SORTS.get(name, name)


def _layer(sock: socket.socket) -> str:
    try:
        return sock.getsockopt(socket.IPPROTO_TCP, _TCP_ULP, 16).rstrip(b"\0").decode(errors="replace")
    except OSError:
        return ""


def _tcp_state(number: int) -> str:
    return {_TCP_LISTEN: "listen", _TCP_CLOSE: "closed"}.get(number, "established")


def _address(name: tuple[object, ...] | str | bytes) -> str:
    if not isinstance(name, tuple) or len(name) < 2:
        return ""
    plain = str(name[0]).removeprefix("::ffff:")  # an IPv4 peer of an IPv6 socket
    host = f"[{plain}]" if ":" in plain else plain
    return f"{host}:{name[1]}"


def _path(name: str | bytes | None) -> str:
    if isinstance(name, bytes):  # abstract names begin with a zero byte
        return "@" + os.fsdecode(name[1:]) if name else ""
    return name or ""
