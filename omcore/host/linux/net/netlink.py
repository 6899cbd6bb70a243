"""Requests to the kernel over netlink."""

from __future__ import annotations

import os
import struct

FAMILY, RAW_CLOEXEC = 16, 3 | os.O_CLOEXEC
REQUEST, ACK, DUMP, CREATE, APPEND = 1, 4, 0x300, 0x400, 0x800


def attributes(values: dict[int, bytes | int]) -> bytes:
    """Pack netlink attributes; integers take 32 bits in native byte order."""
    packed = b""
    for kind, value in values.items():
        data = struct.pack("I", value) if isinstance(value, int) else value
        packed += struct.pack("HH", 4 + len(data), kind) + data + bytes(-len(data) % 4)
    return packed


def message(kind: int, flags: int, body: bytes) -> bytes:
    """Prefix a request body with a netlink header."""
    return struct.pack("IHH8x", 16 + len(body), kind, REQUEST | flags) + body


def ask(kernel: int, messages: bytes, what: str) -> None:
    """Send netlink requests, one of which must ask for an acknowledgement; raises OSError."""
    os.write(kernel, messages)
    (error,) = struct.unpack_from("i", os.read(kernel, 4096), 16)
    if error:
        raise OSError(-error, os.strerror(-error), what)
