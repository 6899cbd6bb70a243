"""Tells whether omview's files were replaced under this process, as an update does.

What such a process imports or reads from now on is of another build than what it has loaded.
"""

from __future__ import annotations

import os
import sys

import omcore
from omcore.errors import TRANSIENT, OmError, Refused

_PACKAGE = os.path.abspath(f"{__file__}/../..")


def is_replaced() -> bool:
    """Return whether the files on disk are of another build than this process, or gone.  Reads two small files."""
    version, build = _value("__init__.py", "__version__"), _value("_version.py", "BUILD")
    return f"{version}+{build}" != omcore.FULL_VERSION


def restart_error[E: OmError](kind: type[E]) -> E:
    """Return the error of an engine that cannot begin something, because its files were replaced."""
    return kind(restart_text(os.getpid()), code=TRANSIENT)


def check_files() -> None:
    """Raise `Refused` in an engine whose files were replaced.  Call it before new work that reads or starts them."""
    if is_replaced():
        raise restart_error(Refused)


def has_other_engine() -> bool:
    """Return whether the engine that has started this helper is of another build."""
    return sys._xoptions.get("omview") != omcore.FULL_VERSION


def restart_text(engine: int) -> str:
    """Say that the engine with this PID must be restarted.  The step is in the text, as not all callers show a hint."""
    try:
        with open(f"/proc/{engine}/cmdline", "rb") as file:
            sudo = "sudo " if b"--system" in file.read().split(b"\0") else ""
    except OSError:
        sudo = ""
    return f"omview was updated on {os.uname().nodename}, and needs `{sudo}omview serve --restart` there"


def _value(file: str, name: str) -> str:
    """Return the text that a file of the package assigns to a name, without running the file."""
    try:
        with open(f"{_PACKAGE}/{file}", encoding="utf-8") as lines:
            return next((line.split('"')[1] for line in lines if line.startswith(f'{name} = "')), "unknown")
    except FileNotFoundError:
        return "unknown"
