"""Chooses the directory in which the pods of this node spool output; see `omcore/shim/spool.py`."""

from __future__ import annotations

import functools
from pathlib import Path

_PLACES = ("/var/tmp", "/tmp")
_LOCAL = ("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "overlay", "tmpfs")


@functools.cache
def spool_place() -> str:
    """Return a temporary directory that no file server can stall, or ""."""
    mounts = (line.split() for line in Path("/proc/self/mounts").read_text(errors="replace").splitlines())
    kinds = {Path(words[1]): words[2] for words in mounts}
    for place in map(Path, _PLACES):
        kind = next((kinds[one] for one in (place, *place.parents) if one in kinds), "")
        if kind in _LOCAL and not place.is_symlink() and place.is_dir():
            return str(place)
    return ""
