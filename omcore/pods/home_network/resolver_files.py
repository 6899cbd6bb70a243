"""Names resolve as at home: a job's pods get home's resolv.conf and hosts."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path

from omcore.host.linux.net.tap import NAMES4, NAMES6

ETC = Path("/etc")
_MOST_BYTES = 96 * 1024  # of each file; both fit one message


def name_servers(etc: Path = ETC) -> tuple[str, ...]:
    """Return this machine's name servers; the C library asks 127.0.0.1 where none is named."""
    found = []
    for words in map(bytes.split, _lines(etc / "resolv.conf")):
        if words[:1] == [b"nameserver"]:
            with contextlib.suppress(ValueError, IndexError):
                if b"%" not in words[1]:  # the job does not have that interface
                    found.append(str(ip_address(words[1].decode())))
    return tuple(found[:8]) or ("127.0.0.1",)


def stand_ins(servers: Iterable[str]) -> dict[str, str]:
    """Map a substitute address, reachable by a job, to the first loopback name server of each IP version.

    passt forwards DNS queries for only one such address per version.
    """
    found: dict[str, str] = {}
    for server in map(ip_address, servers):
        if server.is_loopback:
            found.setdefault(str(ip_address(NAMES4 if server.version == 4 else NAMES6)), str(server))
    return found


def resolv_conf(etc: Path = ETC) -> bytes:
    """Return this machine's resolv.conf as a job needs it: the same domains and options, reachable servers."""
    servers = name_servers(etc)
    known_as = {server: stand_in for stand_in, server in stand_ins(servers).items()}
    named = [known_as.get(server, server) for server in servers]
    rest = [line for line in _lines(etc / "resolv.conf") if line.startswith((b"search", b"domain", b"options"))]
    return b"".join([f"nameserver {one}\n".encode() for one in named if not ip_address(one).is_loopback] + rest)


def hosts(etc: Path = ETC) -> bytes:
    """Return this machine's /etc/hosts, truncated if it is too large."""
    return b"".join(_lines(etc / "hosts"))


def with_own_name(from_home: bytes, etc: Path = ETC) -> bytes:
    """Add this node's lines about itself to home's hosts file: many programs look up the name of their machine."""
    name = socket.gethostname().encode()
    if name in from_home.split():
        return from_home
    return from_home + b"".join(line for line in _lines(etc / "hosts") if name in line.split())


def _lines(path: Path) -> list[bytes]:
    try:
        with open(path, "rb") as file:
            return [line.rstrip(b"\n") + b"\n" for line in file.readlines(_MOST_BYTES)]
    except OSError:
        return []
