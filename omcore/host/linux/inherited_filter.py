"""Detects a seccomp filter that omview itself has inherited, as every process does in WSL2 with mirrored networking.

Jobs and CRIU inherit it too.  Below a filter CRIU saves nothing, even as root, and a restored job would gain it.
"""

from __future__ import annotations

import os

from omcore.host.linux import procfs

TEXT = "omview runs below a seccomp filter, which its jobs inherit"


def is_present(pid: int | str = "self") -> bool:
    """Return whether this process, or the one given, has a filter."""
    return procfs.status_or_empty(pid).get("Seccomp", "0") != "0"


def remedy() -> str:
    """Return how to get rid of it."""
    if "microsoft" in os.uname().release.lower():
        return "WSL sets it for mirrored networking: put networkingMode=nat into .wslconfig, then: wsl --shutdown"
    return "Start omview outside the container, sandbox or service that sets the filter."
