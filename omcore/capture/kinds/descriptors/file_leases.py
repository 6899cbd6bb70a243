"""Carries a file lease that is being broken.

CRIU takes the lease again and breaks it, which signals its holder a second time.  So the image names an unbroken lease,
and the pod breaks that while the file has no owner for signals.
"""

from __future__ import annotations

import fcntl
import os

from omcore.capture import image_entries, pod_processes
from omcore.capture.criu_fields import LockEntry
from omcore.capture.stored import FileRow, RelayEntry, Unsigned
from omcore.host.linux import procfs

_SETOWN_EX, _GETOWN_EX, _NOBODY = 15, 16, bytes(8)


class Lease(FileRow):
    """A lease that is being broken."""

    target: Unsigned  # what the holder is asked to reduce it to: F_RDLCK or F_UNLCK


ENTRY = RelayEntry("leases", list[Lease])


def take_out(images: int) -> list[Lease]:
    """Mark the leases being broken as intact in the images, and return them; raises OSError or ValueError."""
    found = []
    with image_entries.editing(images, LockEntry) as locks:
        for lock in locks:
            if lock.style & LockEntry.LEASE and lock.kind & LockEntry.BREAKING:
                target = lock.kind & ~LockEntry.BREAKING
                found.append(Lease(lock.pid, lock.fd, target))
                was_exclusive = target == fcntl.F_RDLCK or _keeps_readers_out(lock.pid, lock.fd)
                lock.kind = fcntl.F_WRLCK if was_exclusive else fcntl.F_RDLCK
    return found


def _keeps_readers_out(pid: int, fd: int) -> bool:
    """Probe whether a breaking lease is a write lease, which the kernel hides.  The holder gets no second signal."""
    try:
        os.close(os.open(f"/proc/{pid}/fd/{fd}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC))
    except BlockingIOError:
        return True
    except PermissionError:
        return int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_ACCMODE != os.O_RDONLY
    return False


def break_again(leases: list[Lease]) -> None:
    """Break these leases of a restored job without a signal; raises OSError."""
    files = [pod_processes.borrow(lease.pid, lease.fd) for lease in leases]
    try:
        owners = [fcntl.fcntl(file, _GETOWN_EX, _NOBODY) for file in files]
        for file in files:  # all first: one open() breaks the leases of all readers
            fcntl.fcntl(file, _SETOWN_EX, _NOBODY)
        for file, lease in zip(files, leases, strict=True):
            mode = os.O_RDONLY if lease.target == fcntl.F_RDLCK else os.O_WRONLY
            try:
                os.close(os.open(f"/proc/self/fd/{file}", mode | os.O_NONBLOCK | os.O_CLOEXEC))
            except BlockingIOError:
                continue  # as it should be
        for file, owner in zip(files, owners, strict=True):
            fcntl.fcntl(file, _SETOWN_EX, owner)
    finally:
        for file in files:
            if file >= 0:
                os.close(file)
