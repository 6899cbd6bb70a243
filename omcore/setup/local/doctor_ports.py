"""What `omview doctor` says about ports: which must be open, and whether other nodes get through to them."""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Iterator

from omcore.client import connect
from omcore.common.paths import Paths
from omcore.config import load_config, open_ports
from omcore.errors import ConfigError, OmError
from omcore.host.linux.net.firewall import firewall_here, opening
from omcore.types import Check, DoctorLine

ASK_S = 10.0


def port_lines(places: Paths) -> Iterator[DoctorLine]:
    """Check the ports: by what other nodes report, or else by what the firewall reveals."""
    ports, ways = asyncio.run(_ask_engine(places))
    try:
        ports = ports or open_ports(load_config(places.config))
    except ConfigError as error:
        yield DoctorLine("bad", "settings", error.text, error.hint)
        return
    if not ports:
        yield DoctorLine("ok", "ports", "any free ones (port = 0), so no firewall rule can name them")
        return
    for check in ways:
        if check.fatal:
            yield DoctorLine("bad", "ports", check.text, opening(firewall_here(), ports))
        elif not check.ok:
            yield DoctorLine("warn", "ports", check.text, check.hint or "omview nodes")
    through = [check.text for check in ways if check.ok]
    if through:
        yield DoctorLine("ok", "ports", f"TCP {ports}: {', '.join(through)}")
    elif not ways:
        yield _firewall_line(firewall_here(), ports)


def _firewall_line(firewall: str, ports: str) -> DoctorLine:
    """Return a finding about the engine's ports from the local firewall alone, when no other node can test them."""
    if not firewall:
        return DoctorLine("ok", "ports", f"TCP {ports} must be open to the other machines, once there are some")
    if lets_in(firewall, ports):
        return DoctorLine("ok", "ports", f"TCP {ports}: {firewall} lets them in")
    text = f"{firewall} runs here, and other machines come in by TCP {ports}"
    return DoctorLine("warn", "ports", text, opening(firewall, ports))


def lets_in(firewall: str, ports: str) -> bool:
    """True if firewalld says that a port is open, which it tells root only."""
    if firewall != "firewalld" or os.geteuid():
        return False
    queries = [["firewall-cmd", f"--query-port={part}/tcp"] for part in ports.split(",")]
    try:
        return all(subprocess.run(query, capture_output=True, timeout=ASK_S).returncode == 0 for query in queries)
    except OSError, subprocess.SubprocessError:
        return False


async def _ask_engine(places: Paths) -> tuple[str, tuple[Check, ...]]:
    """Ask the running engine for its ports and how others get through to them; "" and () if it does not tell."""
    ports = ""
    try:
        async with asyncio.timeout(ASK_S), await connect(places.socket) as client:
            view = await client.snapshot()
            ports = next((node.info.ports for node in view.nodes if node.me), "")
            return ports, await client.ways()
    except OmError, TimeoutError:
        return ports, ()
