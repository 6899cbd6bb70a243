"""Takes the locks of a cached view on the files that it covers, so that they exclude all hosts, as on NFS."""

from __future__ import annotations

import errno
import fcntl
import os
import threading
import time
from collections.abc import Callable
from functools import partial

import msgspec

from omcore.host.linux import range_locks
from omcore.host.linux.range_locks import RangeLock

_PAUSE_S = 0.005


class _Holder(msgspec.Struct):
    """The open file that carries one owner's locks on one file, and the view's descriptors that have used it."""

    fd: int
    users: set[int]


class SharedLocks:
    """The locks of one host.  Any thread may call.  `is_interrupted` tells whether a signal has reached the caller."""

    def __init__(self, is_interrupted: Callable[[], bool]) -> None:
        self._is_interrupted = is_interrupted
        self._holders: dict[tuple[int, int], _Holder] = {}  # by inode and owner
        self._changing = threading.Lock()

    def flock(self, fd: int, operation: int) -> None:
        """Carry out flock()."""
        self._attempt(partial(fcntl.flock, fd, operation | fcntl.LOCK_NB), waits=not operation & fcntl.LOCK_NB)

    def take(self, fd: int, owner: int, lock: RangeLock, waits: bool) -> None:
        """Take or release a lock of fcntl()."""
        self._attempt(partial(range_locks.take, self._descriptor(fd, owner), lock), waits)

    def has_locked(self, fd: int, owner: int) -> bool:
        """Return whether an owner may have a lock of fcntl() on this file."""
        return (os.fstat(fd).st_ino, owner) in self._holders

    def in_the_way(self, fd: int, owner: int, lock: RangeLock) -> RangeLock:
        """Return what F_GETLK would."""
        return range_locks.in_the_way(self._descriptor(fd, owner), lock)

    def closed(self, fd: int) -> None:
        """Release the locks that only this descriptor has kept."""
        with self._changing:
            for name, holder in list(self._holders.items()):
                holder.users.discard(fd)
                if not holder.users:
                    os.close(self._holders.pop(name).fd)

    def _descriptor(self, fd: int, owner: int) -> int:
        name, path = (os.fstat(fd).st_ino, owner), f"/proc/self/fd/{fd}"
        with self._changing:
            if name not in self._holders:
                self._holders[name] = _Holder(os.open(path, _widest_access(path)), set())
            self._holders[name].users.add(fd)
            return self._holders[name].fd

    def _attempt(self, take: Callable[[], None], waits: bool) -> None:
        """A wait is a series of tries, since no signal for the caller would end a wait in the kernel."""
        while True:
            try:
                return take()
            except BlockingIOError:
                if not waits:
                    raise
            if self._is_interrupted():
                raise OSError(errno.EINTR, "a signal has ended the wait")
            time.sleep(_PAUSE_S)


def _widest_access(path: str) -> int:
    if not os.access(path, os.W_OK):
        return os.O_RDONLY
    return os.O_RDWR if os.access(path, os.R_OK) else os.O_WRONLY
