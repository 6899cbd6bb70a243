"""Carries a file lease that is being broken.

CRIU takes the lease again and breaks it, which signals its holder a second time.  So the image names an unbroken lease,
and the pod breaks that while the file has no owner for signals.
"""

from __future__ import annotations

import fcntl
import os

from omcore.capture import criu_images, pod_processes
from omcore.host.linux import procfs

SAVED = 3
Lease = list[int]
"""PID, descriptor, and what the holder is asked to reduce its lease to: F_RDLCK or F_UNLCK."""
_LOCKS = "filelocks.img"
_KIND, _TYPE, _PID, _FD = 1, 2, 3, 4  # fields of file_lock_entry in CRIU's images/file-lock.proto
_IS_LEASE, _BREAKING = 8, 4
_SETOWN_EX, _GETOWN_EX, _NOBODY = 15, 16, bytes(8)


def take_out(images: int) -> list[Lease]:
    """Mark the leases being broken as intact in the images, and return them; raises OSError or ValueError."""
    try:
        locks = [dict(entry) for entry in criu_images.messages(images, _LOCKS)]
    except FileNotFoundError:
        return []
    found = []
    for lock in locks:
        pid, fd, kind = int(lock[_PID]), int(lock[_FD]), int(lock[_TYPE])
        if int(lock[_KIND]) & _IS_LEASE and kind & _BREAKING:
            found.append([pid, fd, target := kind & ~_BREAKING])
            lock[_TYPE] = fcntl.F_WRLCK if target == fcntl.F_RDLCK or _keeps_readers_out(pid, fd) else fcntl.F_RDLCK
    if found:
        criu_images.write_entries(images, _LOCKS, [criu_images.message(lock.items()) for lock in locks])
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
    files = [pod_processes.borrow(pid, fd) for pid, fd, _ in leases]
    try:
        owners = [fcntl.fcntl(file, _GETOWN_EX, _NOBODY) for file in files]
        for file in files:  # all first: one open() breaks the leases of all readers
            fcntl.fcntl(file, _SETOWN_EX, _NOBODY)
        for file, (_, _, target) in zip(files, leases, strict=True):
            mode = os.O_RDONLY if target == fcntl.F_RDLCK else os.O_WRONLY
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
