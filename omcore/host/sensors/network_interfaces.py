"""The network interfaces of this network namespace, and their addresses."""

from __future__ import annotations

import ipaddress
import socket
from typing import NamedTuple

import psutil


class InterfaceEntry(NamedTuple):
    """One address of an interface; `prefix`: how many of its bits are the network's."""

    interface: str
    link: int  # its number
    address: str
    prefix: int


def interface_entries() -> tuple[InterfaceEntry, ...]:
    """Return all IPv4 and IPv6 addresses, those of IPv4 first."""
    links = {name: number for number, name in socket.if_nameindex()}
    found = [
        InterfaceEntry(name, links[name], one.address.partition("%")[0], _bits(one.netmask))
        for label, addresses in psutil.net_if_addrs().items()
        if (name := label.partition(":")[0]) in links  # an address may have a label, such as eth0:1
        for one in addresses
        if one.family in (socket.AF_INET, socket.AF_INET6) and one.netmask
    ]
    return tuple(sorted(dict.fromkeys(found), key=lambda entry: (":" in entry.address, entry.link)))


def interface_addresses() -> tuple[tuple[str, str], ...]:
    """Return the (interface, address) pairs."""
    return tuple((entry.interface, entry.address) for entry in interface_entries())


def interfaces_up() -> frozenset[str]:
    """Return the names of the interfaces that are switched on, with a cable or without."""
    return frozenset(name for name, state in psutil.net_if_stats().items() if "up" in state.flags.split(","))


def _bits(mask: str) -> int:
    return int(ipaddress.ip_address(mask)).bit_count()
