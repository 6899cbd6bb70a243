"""The inside of a job's own network: address, routes and state of the link that the engine put into the pod.

Plain ioctls, IPv4 only.  Runs in the pod's PID 1, which administers the pod's network and nothing else.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct

from omcore.host.linux import syscalls

LINK = "eth0"
_AF_INET, _SOCK_DGRAM_CLOEXEC = 2, 2 | 0o2000000
_SIOCADDRT, _SIOCSIFFLAGS, _SIOCSIFADDR, _SIOCSIFNETMASK = 0x890B, 0x8914, 0x8916, 0x891C
_SIOCGIFMTU, _SIOCSIFMTU = 0x8921, 0x8922
_MTU = struct.Struct("16si20x")
_IFF_UP_MULTICAST = 0x1001
_RTF_UP, _RTF_GATEWAY, _RTF_HOST = 1, 2, 4
_ROUTE = struct.Struct("L16s16s16sHhLLhPLLH")  # struct rtentry of <linux/route.h>, with the compiler's own gaps


def configure(address: str, gateway: str) -> None:
    """Give the pod's interface this single address, and a default route through the gateway at its other end."""
    fd = syscalls.open_socket(_AF_INET, _SOCK_DGRAM_CLOEXEC)
    try:
        _interface(fd, _SIOCSIFADDR, _name(address))
        _interface(fd, _SIOCSIFNETMASK, _name("255.255.255.255"))
        _interface(fd, _SIOCSIFFLAGS, struct.pack("h", _IFF_UP_MULTICAST))
        _route(fd, gateway, "0.0.0.0", _RTF_UP | _RTF_HOST)
        _route(fd, "0.0.0.0", gateway, _RTF_UP | _RTF_GATEWAY)
    finally:
        os.close(fd)


def narrow(on: bool) -> None:
    """Lower the MTU of the pod's links a little before a restore, or raise it again afterwards.

    A restored connection sends segments of 536 bytes, whatever its ends had agreed on, until its MTU changes.
    """
    fd = syscalls.open_socket(_AF_INET, _SOCK_DGRAM_CLOEXEC)
    for link in (LINK.encode(), b"lo"):
        try:
            _, mtu = _MTU.unpack(fcntl.ioctl(fd, _SIOCGIFMTU, _MTU.pack(link, 0)))
            fcntl.ioctl(fd, _SIOCSIFMTU, _MTU.pack(link, mtu + (-4 if on else 4)))
        except OSError:
            continue  # it has only a loopback
    os.close(fd)


def _name(address: str) -> bytes:
    """Return a struct sockaddr_in."""
    return struct.pack("=HH4B8x", _AF_INET, 0, *(int(part) for part in address.split(".")))


def _interface(fd: int, request: int, value: bytes) -> None:
    syscalls.ioctl(fd, request, struct.pack("16s24s", LINK.encode(), value), LINK)


def _route(fd: int, target: str, gateway: str, flags: int) -> None:
    name = ctypes.create_string_buffer(LINK.encode())
    mask = _name("255.255.255.255" if flags & _RTF_HOST else "0.0.0.0")
    device = ctypes.addressof(name)
    entry = _ROUTE.pack(0, _name(target), _name(gateway), mask, flags, 0, 0, 0, 0, device, 0, 0, 0)
    syscalls.ioctl(fd, _SIOCADDRT, entry + bytes(8), f"route to {target}")
