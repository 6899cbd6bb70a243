"""Reports the status of each line of an openMosix map, for `omview doctor` and `setpe`."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterator, Sequence
from itertools import groupby
from pathlib import Path

from omcore.client import connect
from omcore.cluster.discovery.map_file import map_path, read_file
from omcore.cluster.discovery.openmosix import MapEntry, parse_lines, parse_map
from omcore.common.paths import Paths
from omcore.common.text import clean
from omcore.config import load_config
from omcore.errors import ConfigError, OmError, UsageError
from omcore.host.sensors.network_interfaces import interface_entries
from omcore.protocol.requests import NodeMap
from omcore.types import DoctorLine, NodeView

ASK_S = 10.0
NAMED = 4  # hosts of one line; the others are counted


def map_lines(places: Paths) -> Iterator[DoctorLine]:
    """Report on the map that the engine uses, or would use; nothing if there is none."""
    try:
        config = load_config(places.config)
    except ConfigError:
        return  # the doctor has a line of its own for that
    used, nodes = asyncio.run(_in_use(places))
    path = map_path(config, places.config.parent)
    try:
        found = read_file(path) if path else NodeMap()
        if config.map:
            parse_map(found.text, found.source)
    except ConfigError as error:
        yield DoctorLine("bad" if config.map else "warn", "map", error.text, error.hint)
        return
    if used is not None and path and used.text != found.text:
        yield DoctorLine(
            "warn", "map", f"the engine does not use {path} as it is", f"omview classic setpe -w -f {path}"
        )
    shown = used if used is not None and used.source else found
    yield from fates(shown.source, shown.text, nodes)


async def _in_use(places: Paths) -> tuple[NodeMap | None, tuple[NodeView, ...]]:
    try:
        async with asyncio.timeout(ASK_S), await connect(places.socket) as client:
            return await client.node_map(), (await client.local()).view.nodes
    except OmError, TimeoutError:
        return None, ()


def fates(source: str, text: str, nodes: Sequence[NodeView]) -> list[DoctorLine]:
    """Return a finding for each non-comment line of an openMosix node map.  `nodes` is empty if no engine runs."""
    entries, mistakes = parse_lines(text, source)
    found = {
        at: DoctorLine("warn", "map", f"{error.text}; it is skipped", error.hint) for at, error in mistakes.items()
    }
    members = {host: node for node in nodes if node.me for host in _own_hosts()}
    members |= {address.rpartition(":")[0].strip("[]"): node for node in nodes for address in node.info.addresses}
    members |= {node.name: node for node in nodes}
    for at, group in groupby(entries, lambda entry: entry.line):
        told = sorted((_fate(entry, members) for entry in group), key=lambda fate: not fate[1])
        more = f"; and {len(told) - NAMED} more" if len(told) > NAMED else ""
        words = clean("; ".join(fate for fate, _ in told[:NAMED]), 800)
        found[at] = DoctorLine("warn" if told[0][1] else "ok", "map", f"{source}, line {at}: {words}{more}", told[0][1])
    return [found[at] for at in sorted(found)]


def _fate(entry: MapEntry, members: dict[str, NodeView]) -> tuple[str, str]:
    """Return the status of a map entry, and a remedy or ""."""
    if not members:
        return f"{entry.host} will be tried for node {entry.number} once an engine runs", ""
    node = members.get(entry.host) or next((members[ip] for ip in _resolved(entry.host) if ip in members), None)
    if node is None and entry.alias:
        return f"{entry.host} is tried as a further address of node {entry.number}", ""
    if node is None:
        return f"{entry.host} is not a member yet", f"omview add {entry.host}"
    text = f"{entry.host} is node {node.number} ({node.name})"
    if node.number != entry.number:
        return f"{text}, not {entry.number}", "omview classic setpe -r prints a map with the actual numbers"
    return text, ""


def checked(path: Path, own: int) -> tuple[str, str]:
    """Return the name and text of an openMosix node map.

    Raises ConfigError if the map is invalid, or does not list node number `own` (with 0: this machine).
    """
    found = read_file(path)
    entries, hosts = parse_map(found.text, found.source), _own_hosts()
    if own and all(entry.number != own for entry in entries):
        raise ConfigError(f"{path} has no node {own}.", "-p takes the number of one of its lines")
    named = any(entry.host in hosts for entry in entries)  # before any name is looked up, which may be slow
    if not (own or named or any(hosts & _resolved(entry.host) for entry in entries)):
        raise ConfigError(f"{path} is valid, but this machine is not in it.", "Add its address, or use: -p ID")
    return found.source, found.text


def addresses_of(interface: str) -> list[str]:
    """Return the addresses of a network interface at which an engine can listen.  Raises UsageError."""
    usable = [entry for entry in interface_entries() if not entry.address.startswith("fe80:")]
    if found := [entry.address for entry in usable if entry.interface == interface]:
        return found
    names = ", ".join(dict.fromkeys(entry.interface for entry in usable))
    raise UsageError(f"There is no interface {interface[:40]!a} with an address.", f"This machine has: {names}")


def _own_hosts() -> set[str]:
    return {socket.gethostname(), *(entry.address for entry in interface_entries())}


def _resolved(host: str) -> set[str]:
    with contextlib.suppress(OSError, UnicodeError):
        return {str(entry[4][0]) for entry in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)}
    return set()
