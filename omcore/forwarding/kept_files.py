"""Open files outside /tmp that stay with a worker's deputy, because the open file itself is what matters.

    in turns    the job writes to it too, at the same position or over the network.  To the worker it is a stream
    locked      it has a lock of flock(), which then holds without a gap

Preflight and the shim both use this.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Container, Iterable

from omcore.capture import image_entries
from omcore.capture.criu_fields import LockEntry
from omcore.host.linux import procfs


def locked(pids: Iterable[int]) -> set[str]:
    """Return the locked files of these processes that a deputy can keep; raises OSError."""
    pids, found, unfit = list(pids), set(), set()
    for pid, fd, path in procfs.descriptors(pids):
        try:
            rows = procfs.fdinfo_rows(pid, fd) if path.startswith("/") else []
            kinds = {value.split()[1] for name, value in rows if name == "lock"}
            if kinds == {"FLOCK"} and fd > 2 and stat.S_ISREG(os.stat(f"/proc/{pid}/fd/{fd}").st_mode):
                found.add(path)
            elif kinds or fd <= 2:
                unfit.add(path)
        except FileNotFoundError, ProcessLookupError:
            continue  # it was closed
    return keepable(found - unfit, pids)


def keepable(paths: set[str], pids: Iterable[int]) -> set[str]:
    """Return those of these files that still have their names, and are not mapped; raises OSError."""
    mapped: set[str] = set()
    for pid in pids if paths else ():
        try:
            mapped.update(one.path for one in procfs.maps(pid))
        except FileNotFoundError, ProcessLookupError:
            continue  # it has ended
    return {path for path in paths - mapped if path.isprintable() and not path.endswith(procfs.DELETED)}


def drop_locks(images: int, paths: Container[str]) -> None:
    """Take the locks on these files out of the images of a stopped tree; raises OSError or ValueError."""
    with image_entries.editing(images, LockEntry) as locks:
        locks[:] = [lock for lock in locks if os.readlink(f"/proc/{lock.pid}/fd/{lock.fd}") not in paths]
