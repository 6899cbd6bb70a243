"""Expands the `~` that a shell leaves alone, as in `--output=~/log` and in `#SBATCH` lines."""

from __future__ import annotations

import os

from omcore.errors import UsageError


def split_home(path: str) -> tuple[str, str]:
    """Return the directory that a leading `~` or `~USER/` stands for, or "", and the rest.  Raises `UsageError`."""
    first, slash, rest = path.partition("/")
    if not first.startswith("~") or not (slash or first == "~"):
        return "", path
    if (home := os.path.expanduser(first)) == first:
        raise UsageError(f"There is no home directory {first[:60]!a}.", "For a directory of that name, begin with ./")
    return home, slash + rest
