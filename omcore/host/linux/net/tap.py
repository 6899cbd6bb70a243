"""Sets up the tap device and routes in the pod of a `--net home` job; see `omcore/pods/home_network/`.

Every pod of every such job gets the same addresses, because each job has a gateway of its own.
"""

from __future__ import annotations

import fcntl
import os
import struct

from omcore.host.linux import syscalls
from omcore.host.linux.net import netlink
from omcore.host.linux.net.pod_interface import LINK

TUN = "/dev/net/tun"
MAC = bytes.fromhex("026f6d000001")
MTU = 65520
# 192.0.0.0/29 is reserved for use inside one host (RFC 7335), so these hide no real machine.
GATEWAY4, JOB4, NAMES4 = (bytes((192, 0, 0, last)) for last in (1, 2, 3))
JOB6, NAMES6, HOME6 = (bytes.fromhex(f"fd6f6d7669657700{last:016x}") for last in (2, 3, 4))
GATEWAY6 = bytes.fromhex(f"fe80{1:028x}")  # passt needs a link-local address, and the home may have none
LOOPBACK4 = bytes((127, 0, 0, 1))
HOME4 = bytes((169, 254, 213, 2))
"""Stands for home's 127.0.0.1.  Both add the same to a checksum, so one can replace the other in a packet."""

_SETTINGS = {
    # passt drops what its own socket does not take.  A small send buffer keeps that loss small.
    "ipv4/tcp_wmem": "4096 65536 262144",
    # A larger window only lengthens the queue behind passt, which all connections of the job share.
    "ipv4/tcp_rmem": "4096 131072 4194304",
    "ipv4/ip_unprivileged_port_start": "0",
}
_RTO_MIN_MS = 10  # and this repairs it soon: with the kernel's 200 ms an upload stalls for seconds
_TIME_WAITS = "65536"
_SMALL_WINDOWS = {"ipv4/tcp_rmem": "4096 65536 262144"}
_FROM_LOOPBACK = {f"ipv4/conf/{LINK}/{name}": "1" for name in ("route_localnet", "accept_local")}
_NO_PATH_FILTER = {f"ipv4/conf/{link}/rp_filter": "0" for link in ("all", LINK)}
_IPV6 = {f"ipv6/conf/{LINK}/{name}": "0" for name in ("accept_ra", "disable_ipv6")}

_TUNSETIFF, _TAP_WITHOUT_HEADER, _SIOCGIFINDEX = 0x400454CA, 0x1002, 0x8933
_INET, _INET6 = 2, 10
_SETLINK, _NEWADDR, _NEWROUTE, _DELROUTE, _NEWRULE, _DELRULE = 19, 20, 24, 25, 32, 33
_UP_NOARP, _NODAD = 0x81, 2
_IFLA_ADDRESS, _IFLA_MTU, _IFA_LOCAL = 1, 4, 2
_RTA_OIF, _RTA_PREFSRC, _RTA_METRICS, _RTAX_LOCK, _RTAX_RTO_MIN = 4, 7, 8, 1, 13
_FRA_DST, _FRA_PRIORITY, _FRA_DPORT_RANGE = 1, 6, 24
_SCOPE_HOST, _RTN_LOCAL, _LOOPBACK_INDEX = 254, 2, 1
_MAIN, _LOCAL, _TO_HOME = 254, 255, 100  # routing tables


def own_socket_table() -> None:
    """Enter a network namespace with a small table of TCP sockets, where the kernel can (6.1).

    A move lists the pod's sockets while the job is frozen; in the machine's table that takes 10 ms.  The size is a
    sysctl of the namespace that is left, so the caller must be in a new one already.
    """
    try:
        _set({"ipv4/tcp_child_ehash_entries": "8192"})
        syscalls.unshare(syscalls.CLONE_NEWNET)
        _set({"ipv4/tcp_max_tw_buckets": _TIME_WAITS, "ipv4/tcp_max_syn_backlog": "1024"})  # they shrank with it
    except OSError:
        return


def make(home_ports: list[int], small_windows: bool) -> int:
    """Create the pod's link and return its descriptor; the link lives as long as that is open.  Raises OSError."""
    tap = os.open(TUN, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", LINK.encode(), _TAP_WITHOUT_HEADER))
    addresses = {_INET: JOB4}
    _set(_SETTINGS | (_SMALL_WINDOWS if small_windows else {}))
    if os.path.isdir("/proc/sys/net/ipv6"):
        _set(_IPV6)
        addresses[_INET6] = JOB6
    kernel = syscalls.open_socket(netlink.FAMILY, netlink.RAW_CLOEXEC)
    try:
        (index,) = struct.unpack_from("i", fcntl.ioctl(kernel, _SIOCGIFINDEX, struct.pack("40s", LINK.encode())), 16)
        # Without ARP a restored job speaks at once, and an idle one never does.
        _ask(kernel, _SETLINK, struct.pack("4xiII", index, _UP_NOARP, _UP_NOARP), {_IFLA_ADDRESS: MAC, _IFLA_MTU: MTU})
        for family, address in addresses.items():
            _ask(kernel, _NEWADDR, struct.pack("BBBxi", family, 8 * len(address), _NODAD, index), {_IFA_LOCAL: address})
            _route_all(kernel, family, _MAIN, {_RTA_OIF: index})
        if home_ports:
            _route_ports_home(kernel, index, home_ports)
    finally:
        os.close(kernel)
    return tap


def turn_inward(family: int, on: bool) -> None:
    """Route all addresses to the pod itself, or stop doing so.  Connections closed meanwhile skip TIME_WAIT."""
    _set({"ipv4/tcp_max_tw_buckets": "0" if on else _TIME_WAITS})
    kernel = syscalls.open_socket(netlink.FAMILY, netlink.RAW_CLOEXEC)
    try:
        head = struct.pack("B3xBxBB4x", family, _LOCAL, _SCOPE_HOST, _RTN_LOCAL)
        _ask(kernel, _NEWROUTE if on else _DELROUTE, head, {_RTA_OIF: _LOOPBACK_INDEX})
    finally:
        os.close(kernel)


def hand_over(tap: int, stream: int) -> None:
    """Send the tap to the engine, with the pod's tables of TCP sockets: they stay readable after the pod's end."""
    paths = filter(os.path.exists, ("/proc/net/tcp", "/proc/net/tcp6"))
    tables = [os.open(path, os.O_RDONLY | os.O_CLOEXEC) for path in paths]
    try:
        syscalls.send_fds(stream, [tap, *tables])
    finally:
        for fd in (stream, *tables):
            os.close(fd)


def _route_ports_home(kernel: int, index: int, ports: list[int]) -> None:
    """Route these ports of 127.0.0.1 out through the link.  Unlike NAT, that keeps no state which a move would lose."""
    _set(_FROM_LOOPBACK | _NO_PATH_FILTER)
    _route_all(kernel, _INET, _TO_HOME, {_RTA_OIF: index, _RTA_PREFSRC: JOB4})
    # The rule for local addresses comes before all others; it must make room.
    _ask(kernel, _NEWRULE, _head(_INET, _LOCAL), {_FRA_PRIORITY: 2})
    _ask(kernel, _DELRULE, _head(_INET, _LOCAL), {_FRA_PRIORITY: 0})
    for port in ports:
        only = struct.pack("HH", port, port)
        _ask(
            kernel,
            _NEWRULE,
            _head(_INET, _TO_HOME, 32),
            {_FRA_PRIORITY: 1, _FRA_DST: LOOPBACK4, _FRA_DPORT_RANGE: only},
        )


def _route_all(kernel: int, family: int, table: int, way: dict[int, bytes | int]) -> None:
    metrics = netlink.attributes({_RTAX_LOCK: 1 << _RTAX_RTO_MIN, _RTAX_RTO_MIN: _RTO_MIN_MS})
    _ask(kernel, _NEWROUTE, _head(family, table), {**way, _RTA_METRICS: metrics})


def _head(family: int, table: int, prefix: int = 0) -> bytes:
    """Return a struct rtmsg of a unicast route, which is also the header of a rule that selects this table."""
    return struct.pack("BB2xB2xB4x", family, prefix, table, 1)


def _ask(kernel: int, request: int, head: bytes, values: dict[int, bytes | int]) -> None:
    flags = netlink.ACK | (netlink.CREATE if request in (_NEWADDR, _NEWROUTE, _NEWRULE) else 0)
    message = netlink.message(request, flags, head + netlink.attributes(values))
    netlink.ask(kernel, message, f"netlink request {request} for {LINK}")


def _set(settings: dict[str, str]) -> None:
    for name, value in settings.items():
        with open(f"/proc/sys/net/{name}", "w", encoding="utf-8") as file:
            file.write(value)
