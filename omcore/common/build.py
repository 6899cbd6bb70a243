"""Tells whether omview's files were replaced under this process, as an update does.

What such a process imports or reads from now on is of another build than what it has loaded.
"""

from __future__ import annotations

import os

import omcore

_PACKAGE = os.path.abspath(f"{__file__}/../..")


def is_replaced() -> bool:
    """Return whether the files on disk are of another build than this process, or gone.  Reads two small files."""
    version, build = _value("__init__.py", "__version__"), _value("_version.py", "BUILD")
    return f"{version}+{build}" != omcore.FULL_VERSION


def _value(file: str, name: str) -> str:
    """Return the text that a file of the package assigns to a name, without running the file."""
    try:
        with open(f"{_PACKAGE}/{file}", encoding="utf-8") as lines:
            return next((line.split('"')[1] for line in lines if line.startswith(f'{name} = "')), "unknown")
    except FileNotFoundError:
        return "unknown"
