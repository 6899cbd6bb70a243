"""Refuses a tree that may hold a lock which /proc does not list, and which its copy would therefore lack.

A FUSE disk that locks across machines, such as GlusterFS, keeps its locks from the kernel.  It can only be asked
whether somebody has locked a file.
"""

from __future__ import annotations

import fcntl
import os
import stat

from omcore.capture.failures import Refused
from omcore.host.linux import procfs, range_locks

TEXT = "{owner} has {thing} open, which is locked on a disk that does not tell by whom"
HINT = "It can move when that file is closed or unlocked."
_KINDS = ("fuse.", "virtiofs")  # omview's own mounts are plain "fuse", and it carries their locks


def refuse(pids: list[int]) -> None:
    """Raise `Refused` if one of these stopped processes has a locked file of such a disk open."""
    disks = {str(mount.id) for mount in procfs.mounts(pids[0]) if mount.kind.startswith(_KINDS)}
    if not disks:
        return
    opened = [
        (f"/proc/{pid}/fd/{fd}", path, procfs.fdinfo(pid, fd))
        for pid, fd, path in procfs.descriptors(pids)
        if path.startswith("/")
    ]
    disks -= {info["mnt_id"] for _, _, info in opened if "lock" in info}  # these leave their locks to the kernel
    for link, path, info in opened:
        if info["mnt_id"] in disks and _is_locked(link, int(info["flags"], 8)):
            raise Refused(TEXT.format(owner="it", thing=path), HINT)


def _is_locked(link: str, flags: int) -> bool:
    if flags & os.O_PATH or not stat.S_ISREG(os.stat(link).st_mode):
        return False
    fd = os.open(link, flags & os.O_ACCMODE | os.O_NONBLOCK)
    try:
        if range_locks.in_the_way(fd, range_locks.WHOLE_FILE)[0] != fcntl.F_UNLCK:
            return True
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)  # flock() has no way to ask
        fcntl.flock(fd, fcntl.LOCK_UN)  # a disk hears of close() only later
    except OSError as error:
        return isinstance(error, BlockingIOError)  # another error: the disk has no locks
    finally:
        os.close(fd)
    return False
