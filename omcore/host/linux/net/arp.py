"""Probes and announces IPv4 addresses on the local network with ARP (RFC 5227).

Needs CAP_NET_RAW.  The socket receives all ARP traffic on its interface, so every frame is validated.
"""

from __future__ import annotations

import select
import socket
import struct
import time

PROBES, PROBE_S = 3, 0.35
"""Shorter than the RFC's timing, because a user is waiting; a proxy ARP router may take 0.8 s to reply."""
_ARP = struct.Struct("!HHBBH6s4s6s4s")
_ETHERTYPE = 0x0806
_BROADCAST, _NOBODY = b"\xff" * 6, bytes(6)
_REQUEST = 1


def who_has(interface: str, ours: str, address: str) -> str:
    """Return the MAC of the host that uses or is probing for `address`, or "" if none does.  Blocks for a second.

    `ours` is this node's address on the interface: proxy ARP ignores a request without a sender address.
    """
    asked = socket.inet_aton(address)
    with _open(interface) as sock:
        own = sock.getsockname()[4]
        for _ in range(PROBES):
            sock.send(_frame(own, socket.inet_aton(ours), asked))
            until = time.monotonic() + PROBE_S
            while (left := until - time.monotonic()) > 0:
                if not select.select([sock], [], [], left)[0]:
                    break
                if user := _uses(sock.recv(2048), own, asked):
                    return user.hex(":")
    return ""


def announce(interface: str, address: str) -> None:
    """Announce that this node now has `address`, so that neighbours update their ARP caches immediately."""
    said = socket.inet_aton(address)
    with _open(interface) as sock:
        sock.send(_frame(sock.getsockname()[4], said, said))


def _open(interface: str) -> socket.socket:
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETHERTYPE))
    try:
        sock.bind((interface, _ETHERTYPE))
    except OSError:
        sock.close()
        raise
    return sock


def _frame(own: bytes, sender: bytes, target: bytes) -> bytes:
    """Build a broadcast ARP request; with `sender` equal to `target` it is an announcement."""
    head = _BROADCAST + own + struct.pack("!H", _ETHERTYPE)
    return head + _ARP.pack(1, 0x0800, 6, 4, _REQUEST, own, sender, _NOBODY, target)


def _uses(frame: bytes, own: bytes, asked: bytes) -> bytes:
    """Return the MAC that uses or probes for the address according to this frame; b"" if there is none."""
    if len(frame) < 14 + _ARP.size:
        return b""
    kind, protocol, size, length, _, mac, sender, _, target = _ARP.unpack_from(frame, 14)
    if (kind, protocol, size, length) != (1, 0x0800, 6, 4) or mac == own:
        return b""
    probes = sender == bytes(4) and target == asked
    return bytes(mac) if sender == asked or probes else b""
