"""Where to listen by default: private addresses of the interfaces that are up, never a public one."""

from __future__ import annotations

import ipaddress
import socket

from omcore.config import DEFAULT_PORT
from omcore.host.sensors.network_interfaces import interface_addresses, interfaces_up
from omcore.keys.tokens import join_address, split_address

_NOT_OURS = ("lo", "docker", "br-", "veth", "virbr", "vnet", "cni", "flannel", "cali", "lxc", "lxd", "podman", "kube")
_PRIVATE = tuple(
    ipaddress.ip_network(text)
    for text in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16", "100.64.0.0/10", "fc00::/7")
)


def is_private(address: str) -> bool:
    """Return True for addresses unreachable from the Internet: RFC 1918, ULA, IPv4 link-local, 100.64/10."""
    ip = ipaddress.ip_address(address)
    return any(ip.version == network.version and ip in network for network in _PRIVATE)


def default_listen(port: int = DEFAULT_PORT) -> tuple[str, ...]:
    """Return "host:port" for each private address of an interface that is up and belongs to the machine itself."""
    up = interfaces_up()
    return tuple(
        join_address(address, port)
        for name, address in interface_addresses()
        if not name.startswith(_NOT_OURS) and is_private(address) and name in up
    )


def public_addresses() -> tuple[str, ...]:
    """Return addresses that `default_listen` leaves out because they must be named by the user."""
    return tuple(
        address
        for name, address in interface_addresses()
        if not name.startswith(_NOT_OURS) and ipaddress.ip_address(address).is_global
    )


def source_of(address: str) -> str:
    """Return the local address that a connection to "host:port" would use now; "" if there is no route."""
    host, port = split_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as probe:
        try:
            probe.connect((host, port))  # a datagram socket: nothing is sent
        except OSError:
            return ""
        return str(probe.getsockname()[0])
