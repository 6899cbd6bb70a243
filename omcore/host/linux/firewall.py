"""Firewalls: which one runs on this machine, and the command by which one lets the cluster in."""

from __future__ import annotations

import re
from pathlib import Path

FIREWALLS = ("firewalld", "ufw", "nftables")
PORTS = re.compile(r"\d{1,5}(-\d{1,5})?(,\d{1,5}(-\d{1,5})?)?")
"""As `config.open_ports` says them: "4632-4664", "4632,5000-5020"."""


def numbers(ports: str) -> frozenset[int]:
    """List the single port numbers."""
    ends = [part.partition("-") for part in ports.split(",") if part]
    return frozenset(port for first, _, last in ends for port in range(int(first), int(last or first) + 1))


def firewall_here(etc: Path = Path("/etc"), cgroups: Path = Path("/sys/fs/cgroup")) -> str:
    """One of `FIREWALLS`, or "" where none runs; their rules are for root alone to read."""
    for tree in ("", "unified", "systemd"):
        if (cgroups / tree / "system.slice/firewalld.service").is_dir():  # there while the service runs
            return "firewalld"
    if _says(etc / "ufw/ufw.conf", r"^\s*ENABLED=[\"']?yes"):
        return "ufw"
    rules = etc / "nftables.conf"
    shuts = _says(rules, r"^[^#\n]*hook input[^}\n]*$") and _says(rules, r"^[^#\n]*\b(drop|reject)\b")
    return "nftables" if shuts and any(etc.glob("systemd/system/*.wants/nftables.service")) else ""


def _says(file: Path, pattern: str) -> bool:
    try:
        return bool(re.search(pattern, file.read_text(errors="replace"), re.MULTILINE | re.IGNORECASE))
    except OSError:
        return False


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
    if firewall == "nftables":  # first in every input chain: an accept in a table of our own would not end a drop
        added = f"sudo sed -i '/^[^#]*hook input/a tcp dport {rule} accept' /etc/nftables.conf"
        return f"{where}{added} && sudo systemctl reload nftables"
    return f"{where}have the firewall let TCP ports {ports} in (nftables: tcp dport {rule} accept)."
