"""Carries the socket options that CRIU leaves behind, which are most of them.

An option counts as chosen by the program if a new socket has another value.  The others keep the defaults of each node.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import sys

from omcore.capture import pod_processes
from omcore.capture.stored import FileRow, RelayEntry
from omcore.host.linux import procfs

Values = dict[str, bytes]
Kind = tuple[int, int, int]  # family, type and protocol

_SOCKET, _IP, _TCP, _UDP, _IPV6, _ICMPV6, _RAW, _NETLINK = 1, 0, 6, 17, 41, 58, 255, 270
_LONGEST = 256  # bytes of a value

# The numbers are those of x86-64 and aarch64.  Options are set in this order: later time stamps replace earlier ones.
_EXACT = {
    _SOCKET: "SO_TIMESTAMP=29 SO_TIMESTAMPNS=35 SO_TIMESTAMPING=37 SO_TIMESTAMP_NEW=63 SO_TIMESTAMPNS_NEW=64"
    " SO_TIMESTAMPING_NEW=65 SO_RXQ_OVFL=40 SO_WIFI_STATUS=41 SO_PEEK_OFF=42 SO_NOFCS=43 SO_LOCK_FILTER=44"
    " SO_SELECT_ERR_QUEUE=45 SO_ZEROCOPY=60 SO_TXTIME=61 SO_RCVMARK=75 SO_PASSPIDFD=76 SO_RCVPRIORITY=82"
    " SO_PASSRIGHTS=83",
    _IP: "IP_TTL=2 IP_OPTIONS=4 IP_RECVOPTS=6 IP_RETOPTS=7 IP_PKTINFO=8 IP_MTU_DISCOVER=10 IP_RECVERR=11 IP_RECVTTL=12"
    " IP_RECVTOS=13 IP_PASSSEC=18 IP_TRANSPARENT=19 IP_RECVORIGDSTADDR=20 IP_MINTTL=21 IP_NODEFRAG=22 IP_CHECKSUM=23"
    " IP_BIND_ADDRESS_NO_PORT=24 IP_RECVFRAGSIZE=25 IP_RECVERR_RFC4884=26 IP_MULTICAST_TTL=33 IP_MULTICAST_LOOP=34"
    " IP_MULTICAST_ALL=49 IP_LOCAL_PORT_RANGE=51",
    _IPV6: "IPV6_2292PKTINFO=2 IPV6_2292HOPOPTS=3 IPV6_2292DSTOPTS=4 IPV6_2292RTHDR=5 IPV6_2292HOPLIMIT=8"
    " IPV6_FLOWINFO=11 IPV6_UNICAST_HOPS=16 IPV6_MULTICAST_HOPS=18 IPV6_MULTICAST_LOOP=19 IPV6_MTU_DISCOVER=23"
    " IPV6_RECVERR=25 IPV6_MULTICAST_ALL=29 IPV6_ROUTER_ALERT_ISOLATE=30 IPV6_RECVERR_RFC4884=31 IPV6_FLOWINFO_SEND=33"
    " IPV6_RECVHOPLIMIT=51 IPV6_RECVHOPOPTS=53 IPV6_HOPOPTS=54 IPV6_RTHDRDSTOPTS=55 IPV6_RECVRTHDR=56 IPV6_RTHDR=57"
    " IPV6_RECVDSTOPTS=58 IPV6_DSTOPTS=59 IPV6_RECVPATHMTU=60 IPV6_DONTFRAG=62 IPV6_RECVTCLASS=66"
    " IPV6_ADDR_PREFERENCES=72 IPV6_MINHOPCOUNT=73 IPV6_RECVORIGDSTADDR=74 IPV6_TRANSPARENT=75 IPV6_RECVFRAGSIZE=77",
    _TCP: "TCP_USER_TIMEOUT=18 TCP_NOTSENT_LOWAT=25 TCP_SAVE_SYN=27 TCP_INQ=36",
    _UDP: "UDP_NO_CHECK6_TX=101 UDP_NO_CHECK6_RX=102 UDP_SEGMENT=103 UDP_GRO=104",
    _RAW: "ICMP_FILTER=1",
    _ICMPV6: "ICMP6_FILTER=1",
    _NETLINK: "NETLINK_PKTINFO=3 NETLINK_BROADCAST_ERROR=4 NETLINK_NO_ENOBUFS=5 NETLINK_LISTEN_ALL_NSID=8"
    " NETLINK_CAP_ACK=10 NETLINK_EXT_ACK=11 NETLINK_GET_STRICT_CHK=12",
}
"""Options that change what a program sends or receives, so the copy must have them."""
_TUNING = {
    _SOCKET: "SO_DEBUG=1 SO_PASSCRED=16 SO_PASSSEC=34 SO_BUSY_POLL=46 SO_MAX_PACING_RATE=47 SO_PREFER_BUSY_POLL=69"
    " SO_TXREHASH=74",
    _IP: "IP_TOS=1 IP_MULTICAST_IF=32",
    _IPV6: "IPV6_TCLASS=67 IPV6_AUTOFLOWLABEL=70",
    _TCP: "TCP_MAXSEG=2 TCP_SYNCNT=7 TCP_LINGER2=8 TCP_DEFER_ACCEPT=9 TCP_WINDOW_CLAMP=10 TCP_CONGESTION=13"
    " TCP_THIN_LINEAR_TIMEOUTS=16 TCP_FASTOPEN=23 TCP_FASTOPEN_CONNECT=30 TCP_FASTOPEN_NO_COOKIE=34 TCP_TX_DELAY=37"
    " TCP_RTO_MAX_MS=44 TCP_RTO_MIN_US=45 TCP_DELACK_MAX_US=46",
}
"""Options that are restored only if the new node allows it."""
_OPTIONS = {
    name: (level, int(number))
    for table in (_EXACT, _TUNING)
    for level, words in table.items()
    for name, _, number in (word.partition("=") for word in words.split())
}
_COMPARED = frozenset(word.partition("=")[0] for words in _EXACT.values() for word in words.split())
_OF_LISTENERS = ("TCP_MAXSEG", "TCP_WINDOW_CLAMP")  # in a connection the kernel keeps changing them
_OF_DATAGRAMS = ("IP_MULTICAST_TTL", "IP_MULTICAST_IF", "IPV6_MULTICAST_HOPS")  # TCP has other uses for these fields
_NEVER_GIVEN = ("SO_ZEROCOPY",)
"""The kernel would number the copy's sends from 0 again.  Preflight refuses it, or else the comparison does."""


class ChosenOptions(FileRow):
    """The options that a program has changed on a socket."""

    values: Values


ENTRY = RelayEntry("socket_options", list[ChosenOptions])


class OptionReader:
    """Reads the options of sockets, and remembers those of a new socket of each kind."""

    def __init__(self, of_copy: bool = False) -> None:
        self._of_copy = of_copy
        self._defaults: dict[Kind, Values] = {}

    def chosen(self, sock: _socket.socket) -> Values:
        """Return the options that the program has changed."""
        kind = sock.family, sock.type, sock.proto
        if kind not in self._defaults:
            self._defaults[kind] = _of_new_socket(kind)
        defaults = self._defaults[kind]
        found = _read(sock, _names(kind, bool(sock.getsockopt(_SOCKET, _socket.SO_ACCEPTCONN))))
        return {name: value for name, value in found.items() if value != defaults.get(name)}

    def facts(self, fd: int) -> dict[str, str]:
        """Return socket options for verifying a move: the original's changed ones, or the copy's comparable ones."""
        sock = _socket.socket(fileno=fd)
        try:
            if self._of_copy:
                names = [name for name in _names((sock.family, sock.type, sock.proto), False) if name in _COMPARED]
                values = dict.fromkeys(names, b"") | _read(sock, names)
            else:
                values = self.chosen(sock)
        finally:
            sock.detach()
        return {name: _text(value) for name, value in values.items() if name in _COMPARED}


def look(pids: list[int]) -> list[ChosenOptions]:
    """Return the changed options of the sockets of a stopped tree; raises OSError."""
    reader = OptionReader()
    rows = (
        ChosenOptions(pid, fd, reader.chosen(sock))
        for pid, fd, sock in pod_processes.borrow_sockets(procfs.sockets(pids))
    )
    return [row for row in rows if row.values]


def give(rows: list[ChosenOptions]) -> None:
    """Apply the saved socket options to a restored job.

    An option that cannot be set is left for the comparison with the original: the images may be the job's last copy.
    """
    wanted = {(row.pid, row.fd): row.values for row in rows}
    for pid, fd, sock in pod_processes.borrow_sockets(wanted):
        _write(sock, wanted[pid, fd])


def _names(kind: Kind, listens: bool) -> list[str]:
    family, sort, protocol = kind
    levels = [_SOCKET]
    if family == _socket.AF_NETLINK:
        levels.append(_NETLINK)
    elif family in (_socket.AF_INET, _socket.AF_INET6):
        six = family == _socket.AF_INET6
        levels += [_IP, _IPV6] if six else [_IP]
        levels.append((_ICMPV6 if six else _RAW) if sort == _socket.SOCK_RAW else protocol)
    names = [name for name, (level, _) in _OPTIONS.items() if level in levels]
    if sort != _socket.SOCK_STREAM:
        return names
    return [name for name in names if name not in _OF_DATAGRAMS and (listens or name not in _OF_LISTENERS)]


def _of_new_socket(kind: Kind) -> Values:
    """Return a new socket's options.  A simpler kind stands in for one that is privileged or slow to close."""
    family, sort, protocol = kind
    if family in (_socket.AF_INET, _socket.AF_INET6):
        model = kind if sort == _socket.SOCK_STREAM else (family, _socket.SOCK_DGRAM, _UDP)
    else:
        model = kind if family in (_socket.AF_UNIX, _socket.AF_NETLINK) else (_socket.AF_UNIX, _socket.SOCK_DGRAM, 0)
    sock = _socket.socket(*model)
    try:
        return _read(sock, _names(model, True))
    finally:
        sock.close()


def _read(sock: _socket.socket, names: list[str]) -> Values:
    values = {}
    for name in names:
        try:
            values[name] = sock.getsockopt(*_OPTIONS[name], _LONGEST)
        except OSError:
            continue  # this kernel, or this kind of socket, does not have it
    return values


def _write(sock: _socket.socket, values: Values) -> None:
    priority = sock.getsockopt(_SOCKET, _socket.SO_PRIORITY)  # which IP_TOS overwrites
    for name in (name for name in _OPTIONS if name in values and name not in _NEVER_GIVEN):
        try:
            if sock.getsockopt(*_OPTIONS[name], _LONGEST) != values[name]:
                sock.setsockopt(*_OPTIONS[name], values[name])
        except OSError as error:
            print(f"{name} of a socket cannot be set: {error}", file=sys.stderr, flush=True)
    if sock.getsockopt(_SOCKET, _socket.SO_PRIORITY) != priority:
        sock.setsockopt(_SOCKET, _socket.SO_PRIORITY, priority)


def _text(value: bytes) -> str:
    return str(int.from_bytes(value, sys.byteorder, signed=True)) if len(value) == 4 else value.hex() or "nothing"
