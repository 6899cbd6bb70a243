"""Firewalls: which one runs on this machine, and the command by which one lets the cluster in."""

from __future__ import annotations

import re
from pathlib import Path

FIREWALLS = ("firewalld", "ufw")
PORTS = re.compile(r"\d{1,5}(-\d{1,5})?(,\d{1,5}(-\d{1,5})?)?")
"""As `config.open_ports` says them: "4632-4664", "4632,5000-5020"."""


def numbers(ports: str) -> frozenset[int]:
    """List the single port numbers."""
    ends = [part.partition("-") for part in ports.split(",") if part]
    return frozenset(port for first, _, last in ends for port in range(int(first), int(last or first) + 1))


def firewall_here(etc: Path = Path("/etc"), cgroups: Path = Path("/sys/fs/cgroup")) -> str:
    """One of `FIREWALLS`, or "" where neither runs; their rules are for root alone to read."""
    for tree in ("", "unified", "systemd"):
        if (cgroups / tree / "system.slice/firewalld.service").is_dir():  # there while the service runs
            return "firewalld"
    try:
        settings = (etc / "ufw/ufw.conf").read_text(errors="replace")
    except OSError:
        return ""
    return "ufw" if re.search(r"^\s*ENABLED=[\"']?yes", settings, re.MULTILINE | re.IGNORECASE) else ""


def opening(firewall: str, ports: str, name: str = "") -> str:
    """How to open these TCP ports in a firewall, as a command if one is known; `name` is the machine's."""
    where = f"On {name}: " if name else ""
    if not ports:
        if name:
            return f"{where}omview doctor names the ports that its firewall must let in."
        return "A firewall can let in known ports only: set port = 4632 in config.toml."
    if firewall == "firewalld":
        each = " ".join(f"--add-port={part}/tcp" for part in ports.split(","))
        return f"{where}sudo firewall-cmd --permanent {each} && sudo firewall-cmd --reload"
    if firewall == "ufw":
        return f"{where}sudo ufw allow {ports.replace('-', ':')}/tcp"
    rule = f"{{ {ports.replace(',', ', ')} }}" if "," in ports else ports
    return f"{where}have the firewall let TCP ports {ports} in (nftables: tcp dport {rule} accept)."
