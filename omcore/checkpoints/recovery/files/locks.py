"""Records a frozen job's file locks, and finds out who holds them before it resumes.  Blocking.

CRIU would wait for such a lock without a word.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import struct
from collections.abc import Iterable
from pathlib import Path

from omcore.capture.kinds.descriptors import home_locks
from omcore.checkpoints.recovery.files.saved_files import Lock, check_not_leased
from omcore.host.linux import proc, procfs

_FLOCK = struct.Struct("HHQQi4x")
_OFD_GETLK = 36


def held_through(descriptors: Iterable[tuple[int, int, str]]) -> tuple[Lock, ...]:
    """Return the locks that are held through these descriptors, each given as PID, number and path."""
    found = []
    for pid, fd, path in descriptors:
        lines = (value.split() for name, value in procfs.fdinfo_rows(pid, fd) if name == "lock")
        for _, kind, _, use, *_, first, last in lines:
            if kind in ("FLOCK", "POSIX", "OFDLCK"):
                length = 0 if last == "EOF" else int(last) - int(first) + 1
                found.append(Lock(path, kind == "FLOCK", use == "WRITE", int(first), length))
    return tuple(dict.fromkeys(found))


def held_at_home(descriptors: Iterable[tuple[int, int, str]], images: Path) -> tuple[Lock, ...]:
    """The same for a job that uses its home's files, whose locks only its images show."""
    paths = {(int(procfs.status(pid)["NSpid"].split()[-1]), fd): path for pid, fd, path in descriptors}
    directory = os.open(images, os.O_RDONLY | os.O_DIRECTORY)
    try:
        saved = [one for one in home_locks.read(directory, home_locks.OF_CRIU) if (one.pid, one.fd) in paths]
    finally:
        os.close(directory)
    found = []
    for one in saved:
        by_flock, exclusive = one.style == home_locks.FLOCK, one.kind == fcntl.F_WRLCK
        found.append(Lock(paths[one.pid, one.fd], by_flock, exclusive, one.start, one.length, served=True))
    return tuple(dict.fromkeys(found))


def holder(lock: Lock, path: str) -> int | None:
    """Return the PID whose lock on `path` excludes this one; 0 if that process is unknown, None if there is none."""
    with contextlib.suppress(OSError):  # the checks of files report one that is missing or unreadable
        check_not_leased(path)
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_NOFOLLOW)
        try:
            return _of_file(lock, fd) if lock.by_flock else _of_range(lock, fd)
        finally:
            os.close(fd)
    return None


def _of_file(lock: Lock, fd: int) -> int | None:
    """Take the lock for a moment: flock() has no query, and /proc/locks omits the processes that we cannot see."""
    try:
        fcntl.flock(fd, (fcntl.LOCK_EX if lock.exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)
    except BlockingIOError:
        info = os.fstat(fd)
        name = procfs.lock_name(info.st_dev, info.st_ino)
        pids = (int(row[4]) for row in proc.lock_rows() if (row[1], row[5]) == ("FLOCK", name))
        return next((pid for pid in pids if proc.stat(pid)), 0)  # `flock 9` ends, and leaves the lock to its shell
    except OSError as error:
        if error.errno != errno.EBADF:
            raise
        return _of_range(lock, fd)  # NFS makes it a record lock, which only a writer can take
    fcntl.flock(fd, fcntl.LOCK_UN)  # another thread's fork may have copied the descriptor
    return None


def _of_range(lock: Lock, fd: int) -> int | None:
    wanted = _FLOCK.pack(fcntl.F_WRLCK if lock.exclusive else fcntl.F_RDLCK, os.SEEK_SET, lock.start, lock.length, 0)
    kind, *_, pid = _FLOCK.unpack(fcntl.fcntl(fd, _OFD_GETLK, wanted))
    return None if kind == fcntl.F_UNLCK else max(int(pid), 0)
