"""Measures the disk I/O, TCP traffic and GPU usage of each process.  Blocking.

Only processes that ran are read.  Their descriptors are listed periodically, and when an unknown socket carries data.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import struct
from collections.abc import Collection, Container, Iterator

import msgspec

from omcore.host.linux.net import netlink
from omcore.host.linux.proc import read_bytes
from omcore.host.sensors.gpus import GpuSensor

STEP_BPS = 10_000  # rates are rounded to this: finer ones would change rows all the time, and show typing
LIST_S = 20.0  # interval between listings of a process's descriptors
MOST_DESCRIPTORS = 4096

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _INET_DIAG_INFO = 4, 20, 2
_CONNECTED = 1 << 1 | 1 << 4 | 1 << 5 | 1 << 8  # established, and the half-closed states
_INODE_AT, _ATTRIBUTES_AT = 84, 88  # in a reply: nlmsghdr, inet_diag_msg
_BYTES_AT = 120  # of bytes_acked and bytes_received in tcp_info
_DISK = re.compile(rb"^(?:read|write)_bytes: (\d+)", re.MULTILINE)
_DRM = re.compile(r"^drm-([\w-]+):\s*(\d+) ?(\w*)$", re.MULTILINE)
_UNITS = {"KiB": 1 << 10, "MiB": 1 << 20}


class Traffic(msgspec.Struct, frozen=True):
    """The disk, network and GPU usage of one process, with the field names of `ProcView`."""

    disk_bps: int | None = 0
    net_bps: int | None = 0
    gpu_percent: int = 0
    gpu_bytes: int = 0


class _Known(msgspec.Struct):
    """The last reading of one process."""

    listed_at: float = float("-inf")
    own_net: bool = False  # its sockets are in the engine's network, and may be seen
    disk_bytes: int | None = None
    sockets: frozenset[int] = frozenset()
    cards: tuple[str, ...] = ()  # descriptors
    engines: dict[str, tuple[int, int]] = {}


class TrafficSensor:
    """Measures per-process disk, network and GPU rates since the last reading."""

    def __init__(self, gpus: GpuSensor | None = None) -> None:
        self._gpus = gpus
        self._known: dict[int, _Known] = {}
        self._tcp: dict[int, int] | None = None
        self._sought: set[int] = set()  # sockets whose process was looked for
        self._read_at = 0.0

    def read(self, now: float, ran: Collection[int], alive: Container[int]) -> dict[int, Traffic]:
        """Return the rates by PID; missing PIDs had no traffic.  `ran`: the PIDs that ran since the last reading."""
        span, self._read_at = max(1e-3, now - self._read_at), now
        self._known = {pid: one for pid, one in self._known.items() if pid in alive}
        carried = self._carried()
        unknown = carried.keys() - self._sought
        self._sought = (self._sought | unknown).intersection(self._tcp or ())
        nvidia = self._gpus.nvidia_processes if self._gpus else {}
        found = {}
        # The youngest first: of a parent and a child that share a socket, the child is the one that works.
        for pid in sorted({*ran, *nvidia, *(pid for pid, one in self._known.items() if one.cards)}, reverse=True):
            one = self._known.setdefault(pid, _Known())
            if unknown or now - one.listed_at > LIST_S:
                _list_descriptors(pid, one, now)
            net = sum(carried.pop(inode, 0) for inode in one.sockets) if one.own_net and self._tcp is not None else None
            gpu = nvidia.get(pid) or _on_cards(pid, one, now)
            found[pid] = Traffic(_rate(_disk_bytes(pid, one), span), _rate(net, span), *gpu)
        return found

    def _carried(self) -> dict[int, int]:
        """Return the bytes transferred since the last reading by socket inode, omitting nearly idle sockets."""
        last = self._tcp
        try:
            self._tcp = dict(tcp_bytes())
        except OSError:  # a kernel without sock_diag
            self._tcp = None
        if last is None or self._tcp is None:
            return {}
        grown = ((inode, size - last.get(inode, 0)) for inode, size in self._tcp.items())
        return {inode: size for inode, size in grown if size > STEP_BPS // 10}


def _rate(size: int | None, span_s: float) -> int | None:
    return None if size is None else round(max(0, size) / span_s / STEP_BPS) * STEP_BPS


def _disk_bytes(pid: int, one: _Known) -> int | None:
    """Return a process's disk bytes since the last reading; None if this user may not read them."""
    told = read_bytes(f"/proc/{pid}/io", 512)
    if not told:
        return None
    last, one.disk_bytes = one.disk_bytes, sum(map(int, _DISK.findall(told)))
    return 0 if last is None else one.disk_bytes - last


def _list_descriptors(pid: int, one: _Known, now: float) -> None:
    one.listed_at, links = now, {}
    try:
        one.own_net = os.readlink(f"/proc/{pid}/ns/net") == os.readlink("/proc/self/ns/net")
        names = os.listdir(f"/proc/{pid}/fd")
    except OSError:
        one.own_net, names = False, []
    for name in names[:MOST_DESCRIPTORS]:
        with contextlib.suppress(OSError):
            links[name] = os.readlink(f"/proc/{pid}/fd/{name}")
    one.sockets = frozenset(int(link[8:-1]) for link in links.values() if link.startswith("socket:["))
    one.cards = tuple(name for name, link in links.items() if link.startswith("/dev/dri/"))


def _on_cards(pid: int, one: _Known, now: float) -> tuple[int, int]:
    """Return a process's utilisation of its busiest GPU engine, in percent, and its bytes of video memory."""
    texts = [(read_bytes(f"/proc/{pid}/fdinfo/{name}") or b"").decode("ascii", "replace") for name in one.cards]
    last = one.engines
    one.engines, size = drm_counters(texts, now)
    shares = (
        100 * (busy - last[name][0]) / max(1, total - last[name][1])
        for name, (busy, total) in one.engines.items()
        if name in last
    )
    return max(0, min(100, round(max(shares, default=0)))), size


def drm_counters(fdinfos: list[str], now: float) -> tuple[dict[str, tuple[int, int]], int]:
    """Return (busy, elapsed) of each engine of a GPU, and the bytes in video memory.

    Copies of a descriptor have one client id, and count once.
    """
    told = ({name: int(value) * _UNITS.get(unit, 1) for name, value, unit in _DRM.findall(text)} for text in fdinfos)
    engines: dict[str, tuple[int, int]] = {}
    size = 0
    for client in {one.get("client-id"): one for one in told}.values():
        size += max(
            client.get(name, 0) for name in ("memory-vram", "resident-vram", "resident-vram0", "resident-local0")
        )
        for name, busy in client.items():
            timed = name.startswith("engine-") and not name.startswith("engine-capacity")
            if timed or (name.startswith("cycles-") and f"total-{name}" in client):
                elapsed = int(now * 1e9) if timed else client[f"total-{name}"]
                engines[name] = engines.get(name, (0, 0))[0] + busy, elapsed
    return engines, size


def tcp_bytes() -> Iterator[tuple[int, int]]:
    """Yield the inode of each TCP connection in this network, and its bytes both ways.  Raises OSError."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as diag:
        diag.settimeout(1.0)
        for family in (socket.AF_INET, socket.AF_INET6):
            request = struct.pack("=BBBxI48x", family, socket.IPPROTO_TCP, 1 << _INET_DIAG_INFO - 1, _CONNECTED)
            diag.send(netlink.message(_SOCK_DIAG_BY_FAMILY, netlink.DUMP, request))
            for reply in _replies(diag):
                at = _ATTRIBUTES_AT
                while at + 4 <= len(reply):
                    size, kind = struct.unpack_from("=HH", reply, at)
                    if kind == _INET_DIAG_INFO and size >= 4 + _BYTES_AT + 16:
                        both = struct.unpack_from("=QQ", reply, at + 4 + _BYTES_AT)
                        yield struct.unpack_from("=I", reply, _INODE_AT)[0], sum(both)
                    at += max(4, size + 3 & ~3)


def _replies(diag: socket.socket) -> Iterator[bytes]:
    """Yield the messages of one netlink dump."""
    while True:
        data, at = diag.recv(1 << 16), 0
        while at < len(data):
            size, kind = struct.unpack_from("=IH", data, at)
            if kind != _SOCK_DIAG_BY_FAMILY:
                return
            yield data[at : at + size]
            at += size + 3 & ~3
