"""Tells whether any program of this machine takes what is sent to a port of localhost, or to an abstract name."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from ipaddress import IPv6Address, ip_address

from omcore.host.linux import procfs

_LISTENING = {"tcp": b"0A", "udp": b"07"}  # the second is "closed", which for datagrams means not connected


def at_port(protocol: str, port: int) -> bool:
    """Return whether a socket of "tcp" or "udp" listens at this port of a loopback address, or of all addresses."""
    for row in (*_rows(protocol), *_rows(f"{protocol}6")):
        host, _, its_port = row[1].partition(b":")
        if int(its_port, 16) == port and row[3] == _LISTENING[protocol] and _takes_localhost(host):
            return True
    return False


def at_abstract_name(name: bytes) -> bool:
    """Return whether a unix socket has this name, given without its first zero byte."""
    ending = b" @" + name.replace(b"\0", b"@") + b"\n"
    return ending in procfs.read("self", "net/unix")


def _rows(table: str) -> Iterator[list[bytes]]:
    with contextlib.suppress(FileNotFoundError):  # a kernel without IPv6
        yield from map(bytes.split, procfs.read("self", f"net/{table}").splitlines()[1:])


def _takes_localhost(shown: bytes) -> bool:
    """/proc shows an address as words of 32 bits, in the machine's order."""
    words = (int(shown[at : at + 8], 16) for at in range(0, len(shown), 8))
    address = ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words))
    plain = address.ipv4_mapped or address if isinstance(address, IPv6Address) else address
    return plain.is_loopback or plain.is_unspecified
