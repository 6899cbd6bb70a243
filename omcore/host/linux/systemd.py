"""Asks systemd whether it is shutting down, and how long it lets units take to stop."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

BOOTED = Path("/run/systemd/system")
"""Exists if systemd is this machine's init."""
ASK_S = 20.0  # the caller may have only 90 s to exit
SPARE_S = 30.0  # on top of the time for moves: to start, roll back unfinished moves, and end the remaining jobs
LEAST_S = 5.0
_UNITS = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "min": 60.0, "h": 3600.0, "d": 86400.0, "w": 604800.0}


def goes_down(user: bool) -> bool:
    """Return whether the machine's systemd is shutting down; with `user`, this user's own."""
    return _ask(*(("--user",) if user else ()), "is-system-running") == "stopping"


def ends_programs() -> bool:
    """Return whether the machine is shutting down, or its systemd no longer answers."""
    return BOOTED.is_dir() and _ask("is-system-running") in ("stopping", "")


def ends_all(of_user: bool) -> bool:
    """Return whether `ends_programs` holds, or, for a user's process, whether the systemd above it is shutting down."""
    is_below = of_user and BOOTED.is_dir() and "/user@" in Path("/proc/self/cgroup").read_text()
    return (is_below and goes_down(user=True)) or ends_programs()


def version() -> int:
    """Return the version of systemd; 0 if it is unknown."""
    found = re.match(r"systemd (\d+)", _ask("--version"))
    return int(found[1]) if found else 0


def stop_s(unit: str) -> float | None:
    """Return a unit's stop timeout in seconds; None if it is unlimited or unknown."""
    return seconds(_ask("show", "-p", "TimeoutStopUSec", "--value", unit))


def leaving_s(wanted_s: float) -> float:
    """Return how long this user's jobs may take to leave at a shutdown.

    The machine's systemd limits that, whatever the user's own units ask for.
    """
    given_s = stop_s(f"user@{os.geteuid()}.service") if wanted_s else None
    return wanted_s if given_s is None else max(LEAST_S, min(wanted_s, given_s - SPARE_S))


def seconds(words: str) -> float | None:
    """Convert a systemd time span such as "1min 30s" to seconds; None for "infinity"."""
    found = re.findall(r"(\d+(?:\.\d+)?)(us|ms|s|min|h|d|w)\b", words)
    return sum(float(count) * _UNITS[unit] for count, unit in found) if found else None


def _ask(*words: str) -> str:
    try:
        done = subprocess.run(["systemctl", *words], capture_output=True, text=True, timeout=ASK_S, check=False)
    except OSError, subprocess.TimeoutExpired:
        return ""
    return done.stdout.strip()
