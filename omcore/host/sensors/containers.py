"""Which container a process is in, by the name of its control group."""

from __future__ import annotations

import re

from omcore.common.text import PROGRAM_LIMIT, clean
from omcore.host.linux.proc import read_bytes

_ID = r"([0-9a-f]{12})[0-9a-f]{52}"
_KINDS = (
    ("k8s", rf"kubepods.*[/-]{_ID}"),
    ("docker", rf"/docker[/-]{_ID}"),
    ("podman", rf"/libpod-{_ID}"),
    ("lxc", r"/lxc(?:\.payload\.|/)([\w.-]+)"),
    ("nspawn", r"/systemd-nspawn@([\w.-]+)\.service"),
)


def container_of(pid: int) -> str:
    """Return kind and id or name, such as "docker:3f2a9c1b77de"; "" outside of containers."""
    return container_in((read_bytes(f"/proc/{pid}/cgroup") or b"").decode("ascii", "replace"))


def container_in(cgroups: str) -> str:
    """Return the container that the text of /proc/PID/cgroup names."""
    for kind, pattern in _KINDS:
        if found := re.search(pattern, cgroups):
            return clean(f"{kind}:{found[1]}", PROGRAM_LIMIT)
    return ""
