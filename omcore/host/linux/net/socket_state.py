"""Finds queued data and pending connections of sockets that CRIU refuses to save."""

from __future__ import annotations

import select
import socket
import struct
from collections.abc import Container, Iterator

from omcore.host.linux.net import netlink
from omcore.host.linux.net.tcp_queues import closed_by_move, unacknowledged, unread
from omcore.host.linux.polling import events

_SOCK_DIAG_BY_FAMILY = 20
_NETLINK_SOCK_DIAG = 4
_SHOW_ICONS, _SHOW_PEER, _SHOW_RQLEN = 8, 4, 16
_UNIX_DIAG_PEER, _UNIX_DIAG_ICONS, _UNIX_DIAG_RQLEN = 2, 3, 4
_SO_MEMINFO, _SO_PASSSEC, _SO_PASSPIDFD = 55, 34, 76
_SO_TIMESTAMPING, _SO_ZEROCOPY = 37, 60
_NUMBERED_STAMPS = 1 << 7  # SOF_TIMESTAMPING_OPT_ID
_SOL_NETLINK, _NETLINK_LIST_MEMBERSHIPS = 270, 9
_SOL_UDP, _UDP_CORK = 17, 1
_TCP_CLOSE = bytes([7])
_FEW = 64
_DIAG_HEAD = 32  # bytes of the netlink header and of unix_diag_msg, whose inode is at 20
_GROUPS_SAVED = 4  # bytes of the mask: 32 groups


class Peers:
    """Finds the peers of `count` unix sockets in our network namespace.

    The kernel searches all its sockets for each question, so for many it is asked for its whole list once.
    """

    def __init__(self, count: int) -> None:
        self._listed: dict[int, int] | None = None if count > _FEW else {}

    def of(self, inode: int) -> int | None:
        """Return a socket's peer inode; 0 if not yet accepted, None if there is no peer."""
        if self._listed is None:
            self._listed = {one: peer for one, said in _diag_all(_SHOW_PEER) if (peer := _peer(said))}
        return self._listed.get(inode) or _peer(_diag(inode, _SHOW_PEER))


def trouble(sock: socket.socket, inode: int, own_net: bool, inodes: Container[int], peers: Peers) -> str:
    """Return the `omcore.preflight.table` key for socket state that CRIU cannot save, or "".

    `inodes` are those of the job's sockets.  No data is consumed.  State that the kernel cannot report is ignored.
    """
    try:
        if _option(sock, _SO_ZEROCOPY) or _option(sock, _SO_TIMESTAMPING) & _NUMBERED_STAMPS:
            return "numbered_sends"
        if sock.type == socket.SOCK_STREAM and has_event(sock, select.POLLPRI):
            return "urgent_data"
        if sock.family == socket.AF_NETLINK:
            groups = sock.getsockopt(_SOL_NETLINK, _NETLINK_LIST_MEMBERSHIPS, 1024)
            return "netlink_unread" if _queue_memory(sock) else "netlink_groups" if any(groups[_GROUPS_SAVED:]) else ""
        if sock.family == socket.AF_UNIX:
            if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                return "" if own_net else _of_callers(inode, inodes)
            if unacknowledged(sock.fileno()) and not own_net and peers.of(inode) == 0:
                return "unix_unaccepted"
            if _names_senders(sock) and unread(sock.fileno()):  # the memory of this queue is charged to the sender
                return "unix_unread"
            return "unix_reset" if _has_error(sock) else ""
        if sock.family in (socket.AF_INET, socket.AF_INET6) and sock.type == socket.SOCK_DGRAM:
            return "udp_cork" if sock.getsockopt(_SOL_UDP, _UDP_CORK) else ""
        if sock.family in (socket.AF_INET, socket.AF_INET6) and sock.proto == socket.IPPROTO_TCP:
            broken = _has_error(sock) and sock.getsockopt(sock.proto, socket.TCP_INFO, 1) == _TCP_CLOSE
            return "tcp_reset" if broken and not closed_by_move(sock) else ""
    except OSError:
        return ""
    return ""


def _has_error(sock: socket.socket) -> bool:
    """Return whether a socket has a pending error, without clearing it as SO_ERROR would."""
    return has_event(sock, select.POLLERR)


def has_event(sock: socket.socket, event: int) -> bool:
    """Return whether poll() reports this event for a socket now."""
    return bool(events(sock.fileno(), event) & event)


def _option(sock: socket.socket, option: int) -> int:
    """Return the value of a SOL_SOCKET option, or 0 if it is unsupported."""
    try:
        return sock.getsockopt(socket.SOL_SOCKET, option)
    except OSError:
        return 0


def _queue_memory(sock: socket.socket) -> int:
    """Return the bytes of memory used by a socket's receive queue."""
    return int(struct.unpack_from("=I", sock.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, 36))[0])


def _names_senders(sock: socket.socket) -> bool:
    """Return whether the socket receives the sender's credentials with each message."""
    return any(_option(sock, option) for option in (socket.SO_PASSCRED, _SO_PASSSEC, _SO_PASSPIDFD))


def _of_callers(inode: int, inodes: Container[int]) -> str:
    """Return the preflight table key for a unix listener's pending connections, or "" if they can be saved.

    CRIU cannot save one whose client has closed it, has sent data or is outside of the job, and it restores several in
    any order.
    """
    callers = _diag(inode, _SHOW_ICONS).get(_UNIX_DIAG_ICONS, b"")
    numbers = [number for (number,) in struct.iter_unpack("=I", callers)]
    if any(number not in inodes for number in numbers):
        return "unix_waiting"
    if any(map(_has_sent, numbers)):
        return "unix_unaccepted"
    return "unix_queue" if len(numbers) > 1 else ""


def _has_sent(inode: int) -> bool:
    """Return whether a unix socket has sent data that nobody has read."""
    _, sent = struct.unpack("=II", _diag(inode, _SHOW_RQLEN).get(_UNIX_DIAG_RQLEN, bytes(8)))
    return bool(sent)


def _peer(attributes: dict[int, bytes]) -> int | None:
    peer = attributes.get(_UNIX_DIAG_PEER)
    return int(struct.unpack_from("=I", peer)[0]) if peer else None


def _diag(inode: int, show: int) -> dict[int, bytes]:
    """Return the sock_diag attributes, by type, of a unix socket in our network namespace."""
    return next(_diag_all(show, inode), (0, {}))[1]


def _diag_all(show: int, only: int = 0) -> Iterator[tuple[int, dict[int, bytes]]]:
    """Yield the inode and the attributes of each unix socket, or of `only` one.  An error ends the list."""
    request = struct.pack("=BBHIIIII", socket.AF_UNIX, 0, 0, 0xFFFFFFFF, only, show, 0xFFFFFFFF, 0xFFFFFFFF)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as diag:
            diag.settimeout(1.0)
            diag.send(netlink.message(_SOCK_DIAG_BY_FAMILY, 0 if only else netlink.DUMP, request))
            while replies := memoryview(diag.recv(1 << 16)):
                while replies:
                    size, kind = struct.unpack_from("=IH", replies)
                    if kind != _SOCK_DIAG_BY_FAMILY or not _DIAG_HEAD <= size <= len(replies):
                        return
                    yield struct.unpack_from("=I", replies, 20)[0], _attributes(bytes(replies[_DIAG_HEAD:size]))
                    replies = replies[size + 3 & ~3 :]
    except OSError:
        return


def _attributes(data: bytes) -> dict[int, bytes]:
    found, at = {}, 0
    while at + 4 <= len(data):
        size, kind = struct.unpack_from("=HH", data, at)
        found[kind] = data[at + 4 : at + max(4, size)]
        at += max(4, size + 3 & ~3)
    return found
