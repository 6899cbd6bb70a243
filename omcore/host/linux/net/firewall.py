"""Detects this machine's firewall and builds the command that opens the cluster's ports in it."""

from __future__ import annotations

import re
from pathlib import Path

FIREWALLS = ("firewalld", "ufw", "nftables")
PORTS = re.compile(r"\d{1,5}(-\d{1,5})?(,\d{1,5}(-\d{1,5})?)?")
"""A port list in the format of `config.open_ports`: "4632-4664", "4632,5000-5020"."""


def numbers(ports: str) -> frozenset[int]:
    """Expand a port list such as "4632,5000-5020" into port numbers."""
    ends = [part.partition("-") for part in ports.split(",") if part]
    return frozenset(port for first, _, last in ends for port in range(int(first), int(last or first) + 1))


def firewall_here(etc: Path = Path("/etc"), cgroups: Path = Path("/sys/fs/cgroup")) -> str:
    """Return the active firewall from `FIREWALLS`, or "".  Live rules are not checked, as only root can read them."""
    for tree in ("", "unified", "systemd"):
        if (cgroups / tree / "system.slice/firewalld.service").is_dir():  # there while the service runs
            return "firewalld"
    if _matches(etc / "ufw/ufw.conf", r"^\s*ENABLED=[\"']?yes"):
        return "ufw"
    rules = etc / "nftables.conf"
    shuts = _matches(rules, r"^[^#\n]*hook input[^}\n]*$") and _matches(rules, r"^[^#\n]*\b(drop|reject)\b")
    return "nftables" if shuts and any(etc.glob("systemd/system/*.wants/nftables.service")) else ""


def _matches(file: Path, pattern: str) -> bool:
    try:
        return bool(re.search(pattern, file.read_text(errors="replace"), re.MULTILINE | re.IGNORECASE))
    except OSError:
        return False


def opening(firewall: str, ports: str, name: str = "") -> str:
    """Return a hint on opening these TCP ports on machine `name`, as a command if the firewall is known."""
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
    if firewall == "nftables":  # first in every input chain: an accept in our own table cannot override a drop
        added = f"sudo sed -i '/^[^#]*hook input/a tcp dport {rule} accept' /etc/nftables.conf"
        return f"{where}{added} && sudo systemctl reload nftables"
    return f"{where}have the firewall let TCP ports {ports} in (nftables: tcp dport {rule} accept)."
