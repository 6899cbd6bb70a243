"""Parses and builds Ethernet frames in passt's format, each prefixed by its length (u32, big endian)."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple

from omcore.errors import RemoteProtocolError
from omcore.host.linux.net.tap import GATEWAY4, JOB4, MAC, MTU

LENGTH = struct.Struct(">I")
_IP = LENGTH.size + 14
MOST_FRAME = _IP + MTU + 1
SOURCE4, TARGET4 = slice(_IP + 12, _IP + 16), slice(_IP + 16, _IP + 20)
ICMP, TCP, UDP, ICMP6 = 1, 6, 17, 58
_SYN, _RST, _ACK = 0x02, 0x04, 0x10
_IPV4, _IPV6 = struct.Struct(">16xHB5xHxB2x4s4sHH"), struct.Struct(">16xH6xBx16s16sHH")

Flow = tuple[int, bytes, int]
"""A TCP connection: the job's port, the other end's address and port."""


class Packet(NamedTuple):
    """The headers of one frame.  The ports mean nothing unless it is TCP or UDP."""

    protocol: int
    source: bytes
    target: bytes
    source_port: int
    target_port: int
    opens: bool  # a SYN without ACK


def whole(data: memoryview) -> int:
    """Return how many bytes at the beginning of a stream are whole frames."""
    at, end = 0, len(data)
    while at + LENGTH.size <= end and (after := at + LENGTH.size + LENGTH.unpack_from(data, at)[0]) <= end:
        at = after
    return at


def split(data: memoryview) -> Iterator[memoryview]:
    """Yield each frame with its length prefix; raises `RemoteProtocolError` if one is truncated or of invalid size."""
    at, end = 0, len(data)
    while at < end:
        size = LENGTH.size + LENGTH.unpack_from(data, at)[0] if at + _IP <= end else 0
        if not _IP <= size <= MOST_FRAME or at + size > end:
            raise RemoteProtocolError("a frame of an impossible length")
        yield data[at : at + size]
        at += size


def parse(frame: memoryview) -> Packet | None:
    """Read a frame's headers.  None unless it is plain IP: options and fragments could hide the ports."""
    if len(frame) < _IPV4.size:
        return None
    kind, first, fragment, protocol, source, target, source_port, target_port = _IPV4.unpack_from(frame)
    if kind == 0x0800 and first == 0x45 and not fragment & 0x3FFF:
        flags = _IP + 20 + 13
    elif kind == 0x86DD and len(frame) >= _IPV6.size:
        _, protocol, source, target, source_port, target_port = _IPV6.unpack_from(frame)
        flags = _IP + 40 + 13
    else:
        return None
    if protocol == TCP and len(frame) <= flags:
        return None
    opens = protocol == TCP and frame[flags] & (_SYN | _ACK) == _SYN
    return Packet(protocol, source, target, source_port, target_port, opens)


def refusal(frame: memoryview, packet: Packet) -> bytes:
    """Return the reply to a SYN or datagram that gives the sender "Connection refused" at once."""
    ipv6, ends = len(packet.source) == 16, packet.target + packet.source
    ports = _IP + (40 if ipv6 else 20)
    if packet.protocol == TCP:
        following = (int.from_bytes(frame[ports + 4 : ports + 8]) + 1) % 2**32
        head = struct.pack(">HH4xIBB2x", packet.target_port, packet.source_port, following, 0x50, _RST | _ACK)
        protocol, tail = TCP, bytes(2)
    else:  # "port unreachable": the kernel keeps "no route" from most programs
        protocol, head = (ICMP6, b"\1\4") if ipv6 else (ICMP, b"\3\3")
        tail = bytes(4) + frame[_IP : ports + 8]
    size = len(head) + 2 + len(tail)
    pseudo_header = b"" if protocol == ICMP else ends + struct.pack(">HH", protocol, size)
    body = head + _checksum(pseudo_header + head + tail) + tail
    if ipv6:
        return _frame(0x86DD, struct.pack(">B3xHBB", 0x60, size, protocol, 64) + ends + body)
    head = struct.pack(">BxH4xBB", 0x45, 20 + size, 64, protocol)
    return _frame(0x0800, head + _checksum(head + ends) + ends + body)


def greeting() -> bytes:
    """Return an ARP request in the job's name.  passt learns the job's MAC from it, and answers once it is ready."""
    return _frame(0x0806, struct.pack(">HHBBH6s4s6x4s", 1, 0x0800, 6, 4, 1, MAC, JOB4, GATEWAY4))


def answers_greeting(frame: memoryview) -> bool:
    """Return True for an ARP reply."""
    return len(frame) >= _IP + 8 and struct.unpack_from(">H6xH", frame, _IP - 2) == (0x0806, 2)


def _frame(kind: int, payload: bytes) -> bytes:
    return struct.pack(">I6s6sH", 14 + len(payload), MAC, MAC, kind) + payload


def _checksum(data: bytes) -> bytes:
    return (-int.from_bytes(data) % 0xFFFF).to_bytes(2)
