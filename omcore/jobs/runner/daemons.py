"""Remembers the pods that stay for the daemons of ended jobs (`omcore/shim/lifecycle/daemons.py`), for a drain."""

from __future__ import annotations

import contextlib
from pathlib import Path

from omcore.common.text import clean
from omcore.host.linux import procfs

_DIRECTORY = "daemons"  # has an empty file PID.START for each shim
_START = 22  # the field of /proc/PID/stat


def remember(runtime: Path, shim: int) -> None:
    """Record a pod that is left running.  Errors are ignored, because they cost only its mention."""
    with contextlib.suppress(OSError):
        running(runtime)
        (runtime / _DIRECTORY).mkdir(0o700, exist_ok=True)
        (runtime / _DIRECTORY / _name(shim)).touch()


def running(runtime: Path) -> tuple[str, ...]:
    """Return the name and PID of each daemon, and forget the pods that have ended."""
    found: list[str] = []
    for path in sorted((runtime / _DIRECTORY).glob("*.*")):
        shim = path.stem
        with contextlib.suppress(OSError):
            if shim.isdecimal() and _name(int(shim)) == path.name:
                daemons = procfs.stats(procfs.children(int(shim)))
                found += [f"{clean(one.name, 30)} {one.pid}" for one in daemons if not one.ended]
            else:
                path.unlink()
    return tuple(found)


def _name(shim: int) -> str:
    return f"{shim}.{next((one.field(_START) for one in procfs.stats([shim])), 0)}"
