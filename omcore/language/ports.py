"""The ports of a job with `--net home`, as people write them: `8080`, `8080:80`, `127.0.0.1:8080:80`.  Pure."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Sequence

from omcore.common.text import clean
from omcore.errors import UsageError
from omcore.types import JobPort

MOST_PORTS = 32
WORDS = ("port", "no-port")
"""The settings of `omview job` that add and remove a port."""
_FORM = re.compile(r"(?:(?:\[([0-9A-Fa-f:]+)\]|(\d+\.[\d.]+)):)?(\d{1,5})(?::(\d{1,5}))?", re.ASCII)


def parse_port(word: str) -> JobPort:
    """Parse `[ADDRESS:]PORT[:JOB_PORT]`; raises `UsageError`."""
    wrong = UsageError(f"{ascii(clean(word, 60))} is not a port.", "For example: 8080, 8080:80 or 127.0.0.1:8080:80")
    found = _FORM.fullmatch(word)
    if found is None:
        raise wrong
    try:
        address = str(ipaddress.ip_address(found[1] or found[2] or "0.0.0.0"))
    except ValueError:
        raise wrong from None
    port = JobPort(int(found[3]), int(found[4] or found[3]), address)
    if not (0 < port.home < 65536 and 0 < port.job < 65536):
        raise wrong
    return port


def parse_ports(words: Iterable[str]) -> tuple[JobPort, ...]:
    """Parse all ports of a job; raises `UsageError`, also where two of them clash."""
    ports = tuple(dict.fromkeys(map(parse_port, words)))
    _few(ports)
    for at, port in enumerate(ports):
        if any(clash(port, other) for other in ports[:at]):
            raise UsageError(f"Port {port.home} of the home cannot be forwarded twice.", "Choose another port.")
    return ports


def checked_home_ports(ports: Sequence[int]) -> tuple[int, ...]:
    """Validate the ports of home's 127.0.0.1 that a job may reach; raises `UsageError`."""
    _few(ports)
    if wrong := [port for port in ports if not 0 < port < 65536]:
        raise UsageError(f"{wrong[0]} is not a port.", "For example: --home-port 5432")
    return tuple(sorted(set(ports)))


def clash(one: JobPort, other: JobPort) -> bool:
    """Return True if a machine cannot listen on both ports at once."""
    first, second = ipaddress.ip_address(one.address), ipaddress.ip_address(other.address)
    overlap = first == second or first.is_unspecified or second.is_unspecified
    return one.home == other.home and first.version == second.version and overlap


def changed_ports(ports: tuple[JobPort, ...], words: Sequence[str]) -> tuple[JobPort, ...]:
    """Return a job's ports after words such as `port 8080:80 no-port 9000`; raises `UsageError`."""
    if len(words) % 2 or len(words) > 4 * MOST_PORTS or not set(words[::2]) <= set(WORDS):
        raise UsageError("Ports are changed in a command of their own.", "omview job JOB port 8080:80 no-port 9000")
    for name, value in zip(words[::2], words[1::2], strict=True):
        named = parse_port(value)
        if name == "port":
            ports = parse_ports(port.word for port in (*ports, named))
            continue
        gone = [port for port in ports if clash(port, named) or str(port.home) == value]
        if not gone:
            raise UsageError(f"Port {named.home} is not forwarded to this job.", "omview jobs shows its ports.")
        ports = tuple(port for port in ports if port not in gone)
    return ports


def _few(ports: Sequence[object]) -> None:
    if len(ports) > MOST_PORTS:
        raise UsageError(f"A job has at most {MOST_PORTS} ports.", "With --net host it can listen on any port.")
