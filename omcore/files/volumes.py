"""Tells a directory that two nodes share from a namesake, also when one of the nodes is gone."""

from __future__ import annotations

import os
from pathlib import Path

from omcore.linux import procfs

_NETWORK = ("nfs", "cifs", "smb", "ceph", "lustre", "gpfs", "beegfs", "gfs2", "ocfs2", "9p", "virtiofs", "glusterfs")
_BOOT = Path("/proc/sys/kernel/random/boot_id")


def identity(directory: str) -> str:
    """Return words that are equal on the nodes that see this very directory; "" if it is not there.

    An inode alone will not do: machines that were installed from one image have the same ones.
    """
    try:
        info = os.stat(directory)
    except (OSError, ValueError):
        return ""
    return f"{_network(info.st_dev) or f'{_BOOT.read_text().strip()} {info.st_dev}'} {info.st_ino}"


def is_shared(directory: str) -> bool:
    """Test if a directory lies on a network file system."""
    paths = Path(directory), *Path(directory).parents  # the service may not enter a user's home
    return next(filter(None, (identity(str(path)) for path in paths)), "").partition(" ")[0] in _NETWORK


def _network(device: int) -> str:
    wanted = f"{os.major(device)}:{os.minor(device)}"
    for mount in procfs.mounts():
        if mount.device == wanted:
            kind = mount.kind.removeprefix("fuse.")
            return next((one for one in _NETWORK if kind.startswith(one)), "")
    return ""
