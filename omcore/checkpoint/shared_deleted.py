"""Who outside a job has one of its deleted files open.  The job would get a copy, and miss what the other writes."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping

from omcore.linux import procfs
from omcore.linux.proc import visible_pids


def find(written: Mapping[tuple[int, int], bool], root: int) -> Iterator[tuple[int, str]]:
    """Yield such a process and the file's name.  `written`: by device and inode, whether the job may write to it.

    The processes of the job's own pod are left to the rules for parts.
    """
    for pid, fd, link in procfs.descriptors(visible_pids() if written else ()):
        if not link.endswith(procfs.DELETED):
            continue
        with contextlib.suppress(OSError):  # it was closed
            if os.readlink(f"/proc/{pid}/ns/pid") == os.readlink(f"/proc/{root}/ns/pid"):
                continue
            info = os.stat(f"/proc/{pid}/fd/{fd}")
            ours = written.get((info.st_dev, info.st_ino))
            if ours or (ours is not None and int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_ACCMODE):
                yield pid, link.removesuffix(procfs.DELETED)
