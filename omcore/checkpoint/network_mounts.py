"""Recognises network file systems, of which each machine has a cache of its own."""

from __future__ import annotations

import os
from collections.abc import Iterable

from omcore.linux import procfs

KINDS = ("nfs", "cifs", "smb", "ceph", "lustre", "gpfs", "beegfs", "gfs2", "ocfs2", "9p", "virtiofs", "glusterfs")


def kind_of(device: int, mounts: Iterable[procfs.Mount]) -> str:
    """The word of `KINDS` for the file system with this `st_dev`; "" if it is local, or not among the mounts."""
    wanted = f"{os.major(device)}:{os.minor(device)}"
    kind = next((mount.kind.removeprefix("fuse.") for mount in mounts if mount.device == wanted), "")
    return next((one for one in KINDS if kind.startswith(one)), "")
