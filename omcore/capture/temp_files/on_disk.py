"""Keeps a guest's private /tmp on its node's disk, in a directory of the node's /tmp that only its owner can enter.

The pod locks that directory.  So systemd-tmpfiles leaves it alone, and `sweep` knows that one without a lock is a dead
pod's.  The name has a tag that a reboot changes: what a job had written when the power failed stays.
"""

from __future__ import annotations

import fcntl
import os

from omcore.host.linux import procfs, syscalls

PLACES = ("/tmp", "/var/tmp")
_LOCAL_DISKS = ("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "jfs", "overlay")
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
GUEST = "omview-guest-"


def _prefix(tag: str) -> str:
    return f"{GUEST}{tag}-"


def is_on_disk(place: str, mounts: list[procfs.Mount]) -> bool:
    """Return whether one of the node's temporary directories is on a local disk."""
    kinds = {mount.point: mount.kind for mount in mounts}
    above = (kinds[path] for path in (place, os.path.dirname(place), "/") if path in kinds)
    return place in PLACES and next(above, "") in _LOCAL_DISKS


def cover(place: str, tag: str) -> bool:
    """Mount a new directory of `place` on it; False if the disk takes none.  Raises OSError."""
    own = os.urandom(6).hex()
    try:
        os.mkdir(new := f"{place}/omview-new-{own}", 0o700)
    except OSError:
        return False
    outer = os.open(new, _DIRECTORY)  # open for as long as the pod lives
    fcntl.flock(outer, fcntl.LOCK_EX)
    os.rename(new, f"{place}/{_prefix(tag)}{own}")
    try:
        os.mkdir("tmp", dir_fd=outer)
    except OSError:
        return False
    os.chmod("tmp", 0o1777, dir_fd=outer)
    syscalls.mount(f"/proc/self/fd/{outer}/tmp", place, flags=syscalls.MS_BIND)
    return True


def abandoned(tag: str, places: tuple[str, ...] = PLACES) -> list[str]:
    """Return this user's directories with this tag whose pods have ended."""
    found = []
    for place in places:
        try:
            names = os.listdir(place)
        except OSError:
            continue
        found += [f"{place}/{name}" for name in names if name.startswith(_prefix(tag))]
    return list(filter(_is_abandoned, found))


def _is_abandoned(path: str) -> bool:
    try:
        fd = os.open(path, _DIRECTORY)
    except OSError:
        return False
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return os.fstat(fd).st_uid == os.geteuid()
    except OSError:
        return False
    finally:
        os.close(fd)
