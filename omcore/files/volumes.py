"""Tells a directory that two nodes share from a namesake, also when one of the nodes is gone."""

from __future__ import annotations

import os
from pathlib import Path

from omcore.linux import procfs
from omcore.shim.caches import network_mounts

_BOOT = Path("/proc/sys/kernel/random/boot_id")


def identity(directory: str) -> str:
    """Return words that are equal on the nodes that see this very directory; "" if it is not there.

    An inode alone will not do: machines that were installed from one image have the same ones.
    """
    try:
        info = os.stat(directory)
    except (OSError, ValueError):
        return ""
    kind = network_mounts.kind_of(info.st_dev, procfs.mounts())
    return f"{kind or f'{_BOOT.read_text().strip()} {info.st_dev}'} {info.st_ino}"


def is_shared(directory: str) -> bool:
    """Test if a directory lies on a network file system."""
    paths = Path(directory), *Path(directory).parents  # the service may not enter a user's home
    return next(filter(None, (identity(str(path)) for path in paths)), "").partition(" ")[0] in network_mounts.KINDS
