"""Where a job may connect.  Its home checks every frame, because root of another node can send any."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from ipaddress import ip_address, ip_network

from omcore.config import allow_rule
from omcore.host.linux.net.tap import HOME4, JOB4, JOB6, LOOPBACK4, NAMES4, NAMES6
from omcore.pods.home_network.packets import ICMP, ICMP6, TCP, UDP, Packet

_DNS = 53
_NEVER = (
    *map(ip_network, ("0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8")),
    ip_network((JOB4, 29), strict=False),
    ip_network((JOB6, 64), strict=False),
)
"""Other names for home's loopback, IPv4 written as IPv6, multicast, and the addresses of the job's own link."""


class Rules:
    """The destinations that one job may connect to; `allow` holds the entries of the setting `net_allow`."""

    def __init__(self, allow: Iterable[str], home_ports: Iterable[int], name_servers: Iterable[str]) -> None:
        self._allow = [allow_rule(word) for word in allow]
        self.home_ports = frozenset(home_ports)
        self._name_servers = {NAMES4, NAMES6, *(ip_address(server).packed for server in name_servers)}
        self._reaches = functools.lru_cache(256)(self._decide)

    def passes(self, packet: Packet) -> bool:
        """Return True if this packet of the job may go to passt."""
        if packet.source not in (JOB4, JOB6):
            return False
        if packet.protocol == TCP and not packet.opens:
            return True  # passt makes no socket for it: it belongs to an allowed connection, or to a caller's
        if packet.protocol in (TCP, UDP):
            return self._reaches(packet.target, packet.target_port)
        return packet.protocol in (ICMP, ICMP6) and self._reaches(packet.target, 0)

    def _decide(self, target: bytes, port: int) -> bool:
        if target in (LOOPBACK4, HOME4):
            return port in self.home_ports
        if port == _DNS and target in self._name_servers:
            return True
        address = ip_address(target)
        if any(address in network for network in _NEVER):
            return False
        fits = (port in ports and (network is None or address in network) for network, ports in self._allow)
        return not self._allow or any(fits)
