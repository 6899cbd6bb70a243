"""Keeps the kernel from resetting TCP connections on the loopback whose other end does not exist yet.

The rules are a table of nftables that belongs to one descriptor (Linux 5.13).  The kernel removes the table when that
is closed, so not even a crash leaves it behind.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import os
import struct

from omcore.host.linux.net import netlink
from omcore.host.linux.net.netlink import attributes

_NETFILTER, _NFTABLES, _INET = 12, 10, 1
_BEGIN, _END, _NEW_TABLE, _NEW_CHAIN, _NEW_RULE = 16, 17, 0, 3, 6
_OWNED, _OUTPUT, _FIRST = 2, 3, -450
_DROP, _ACCEPT = 0, 1
_EQUAL, _OTHER = 0, 1
_LINK, _PROTOCOL, _LOOPBACK = 5, 16, struct.pack("i", 1)
_TRANSPORT, _FLAGS_AT, _RESET = 2, 13, b"\x04"
_REGISTER = 1
_CHAIN = b"resets\0"
_AT_ONCE = 500  # rules that fit into a socket's usual buffer


def hold_back(ports: list[tuple[int, int]]) -> int:
    """Drop TCP resets for these (source, destination) port pairs until the returned descriptor is closed.

    Raises OSError where the kernel has no such tables, or the caller may not administer its network.
    """
    kernel = _socket.socket(netlink.FAMILY, netlink.RAW_CLOEXEC, _NETFILTER).detach()
    table = f"omview-{os.urandom(6).hex()}\0".encode()
    hook = attributes({1: _number(_OUTPUT), 2: _number(_FIRST)})
    requests = [
        (_NEW_TABLE, attributes({1: table, 2: _number(_OWNED)})),
        (_NEW_CHAIN, attributes({1: table, 3: _CHAIN, 4: hook, 7: b"filter\0"})),
        _rule(table, _meta(_LINK), _OTHER, _LOOPBACK, _ACCEPT),
        _rule(table, _meta(_PROTOCOL), _OTHER, bytes([_socket.IPPROTO_TCP]), _ACCEPT),
        _rule(table, _header(_FLAGS_AT, 1), _OTHER, _RESET, _ACCEPT),
        *(_rule(table, _header(0, 4), _EQUAL, struct.pack("!HH", *pair), _DROP) for pair in ports),
    ]
    try:
        for start in range(0, len(requests), _AT_ONCE):
            netlink.ask(kernel, _batch(requests[start : start + _AT_ONCE]), "nftables")
    except OSError:
        os.close(kernel)
        raise
    return kernel


def _batch(requests: list[tuple[int, bytes]]) -> bytes:
    edge, head = struct.pack("!2xH", _NFTABLES), struct.pack("B3x", _INET)
    packed = [netlink.message(_BEGIN, 0, edge)]
    for count, (kind, body) in enumerate(requests, 1):
        flags = netlink.CREATE | netlink.APPEND | (netlink.ACK if count == len(requests) else 0)
        packed.append(netlink.message(_NFTABLES << 8 | kind, flags, head + body))
    return b"".join(packed) + netlink.message(_END, 0, edge)


def _rule(table: bytes, load: bytes, relation: int, value: bytes, verdict: int) -> tuple[int, bytes]:
    """Build an nftables rule that loads a packet field, compares it with `value`, and applies `verdict` on a match."""
    compare = _step(b"cmp", {1: _number(_REGISTER), 2: _number(relation), 3: attributes({1: value})})
    decide = _step(b"immediate", {1: _number(0), 2: attributes({2: attributes({1: _number(verdict)})})})
    return _NEW_RULE, attributes({1: table, 2: _CHAIN, 4: load + compare + decide})


def _meta(key: int) -> bytes:
    return _step(b"meta", {1: _number(_REGISTER), 2: _number(key)})


def _header(offset: int, size: int) -> bytes:
    return _step(b"payload", {1: _number(_REGISTER), 2: _number(_TRANSPORT), 3: _number(offset), 4: _number(size)})


def _step(name: bytes, values: dict[int, bytes | int]) -> bytes:
    return attributes({1: attributes({1: name + b"\0", 2: attributes(values)})})


def _number(value: int) -> bytes:
    return struct.pack("!i", value)
