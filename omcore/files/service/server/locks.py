"""The locks of nodes, as real locks at home.

Each handle gets another open file for flock(), and each owner of fcntl() locks gets one with OFD locks.  So
every lock belongs to an open file, and passes from one copy of a job to the next as a duplicate of that, without a gap.
The server is undumpable, so before Linux 5.14 it cannot read its locks in /proc/self/fdinfo.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import threading
from collections.abc import Callable

from omcore.common.libc import checked, libc
from omcore.files.service.ranges import Range, with_range
from omcore.files.service.server.hidden import Identity
from omcore.files.service.server.peer import Peer
from omcore.files.service.server.tree import Handle
from omcore.files.service.wire import NO_END, Key, Lock, failure
from omcore.host.linux import file_calls, proc, range_locks

_OPERATIONS: dict[int, int] = {fcntl.F_RDLCK: fcntl.LOCK_SH, fcntl.F_WRLCK: fcntl.LOCK_EX, fcntl.F_UNLCK: fcntl.LOCK_UN}


def _with_length(kind: int, start: int, end: int) -> range_locks.RangeLock:
    return kind, start, 0 if end == NO_END else end - start + 1


def _apply(fd: int, kind: int, start: int, end: int) -> None:
    range_locks.take(fd, _with_length(kind, start, end))


def _in_the_way(fd: int, call: Lock) -> Range:
    kind, start, length = range_locks.in_the_way(fd, _with_length(call.kind, call.start, call.end))
    return kind, start, start + length - 1 if length else NO_END


def await_lock(fd: int, call: Lock) -> None:
    """Take a lock as soon as it is free.  Unlike Python's own calls, this raises InterruptedError after a signal."""
    if call.owner is None:
        checked(libc.flock(fd, _OPERATIONS[call.kind]))
    else:
        wanted = range_locks.packed(*_with_length(call.kind, call.start, call.end))
        checked(libc.fcntl(fd, fcntl.F_OFD_SETLKW, wanted))


class Escrow:
    """The open files whose locks wait for the next copy of their job.

    Any copy may claim them, also a second one after a failed restore.  So they are settled before a copy runs.
    """

    def __init__(self) -> None:
        self._files: dict[str, list[tuple[Identity, int]]] = {}
        self._lock = threading.Lock()

    def add(self, job: str, fd: int) -> None:
        """Keep a descriptor, until `settle` closes it."""
        with self._lock:
            self._files.setdefault(job, []).append((file_calls.status(fd, cached=True).identity, fd))

    def claim(self, job: str, file: Identity, flock: bool, start: int, end: int) -> int:
        """Return a duplicate of the job's descriptor with this exclusive lock; else raise EAGAIN."""
        with self._lock:
            for fd in (fd for identity, fd in self._files.get(job, ()) if identity == file):
                with contextlib.suppress(OSError):  # only the open file that has a lock can take it again
                    if flock:
                        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    else:
                        _apply(fd, fcntl.F_WRLCK, start, end)
                    return os.dup(fd)
        raise failure(errno.EAGAIN)

    def settle(self, job: str) -> None:
        """Close a job's descriptors."""
        with self._lock:
            for _, fd in self._files.pop(job, ()):
                os.close(fd)

    def settle_all_but(self, jobs: set[str]) -> None:
        """Close the descriptors of the jobs that have no copy left to settle them."""
        for job in set(self._files) - jobs:
            self.settle(job)


class LockDescriptor:
    """A descriptor that carries locks, and the node's handles that have used it."""

    def __init__(self, fd: int, grant: str) -> None:
        self.fd, self.grant = fd, grant
        self.handles: set[int] = set()
        self.ranges: list[Range] = []  # of fcntl()

    def take(self, fd: int) -> None:
        os.close(self.fd)
        self.fd = fd


class LockedFile:
    """One node's locks on one file.

    SQLite's index of a write-ahead log is memory that two kernels cannot share.  So a node that locks it takes all of
    it at home (`guard`), and its processes exclude each other on a `stand_in`.
    """

    def __init__(self) -> None:
        self.holders: dict[tuple[bool, int], LockDescriptor] = {}  # by handle for flock(), else by owner
        self.guard: LockDescriptor | None = None
        self.stand_in = -1
        self.users: dict[int, str] = {}  # the grant of each handle that relies on the guard


class Locks:
    """The locks of one volume."""

    def __init__(self, escrow: Escrow) -> None:
        self._escrow = escrow
        self._files: dict[tuple[Peer, Key], LockedFile] = {}
        self._copies: dict[str, set[str]] = {}  # by job: the grants that have locked since its offer

    def lock(self, peer: Peer, file: Handle, call: Lock, grant: str, job: str) -> tuple[int, ...]:
        """Carry out a call; for a test, return the kind and range of a lock that is in the way."""
        if call.end < call.start:
            raise failure(errno.EINVAL)
        if job in self._copies:
            self._copies[job].add(grant)
        locked = self._files.setdefault((peer, file.key), LockedFile())
        if call.owner is None:
            self._flock(locked, file, call, grant, job)
            return ()
        if call.alone:
            try:
                self._guard(locked, file, grant, job)
            except BlockingIOError:
                if call.test:
                    return fcntl.F_WRLCK, 0, NO_END
                if call.kind == fcntl.F_UNLCK:
                    return ()
                raise
            locked.users[call.handle] = grant
        source = locked.stand_in if locked.guard else file.fd
        holder = locked.holders.get((False, call.owner))
        if call.test:
            return _in_the_way(holder.fd if holder else source, call)
        if holder is None:
            holder = locked.holders[False, call.owner] = LockDescriptor(_reopen(source), grant)
        holder.handles.add(call.handle)
        if call.kind != fcntl.F_UNLCK and _access(holder.fd) not in (os.O_RDWR, _access(source)):
            _widen(holder, source)
        try:
            _apply(holder.fd, call.kind, call.start, call.end)
        except BlockingIOError:
            if locked.guard or call.kind != fcntl.F_WRLCK:
                raise
            holder.take(self._escrow.claim(job, file.identity, False, call.start, call.end))
        holder.ranges = with_range(holder.ranges, call.kind, call.start, call.end)
        return ()

    def holder(self, peer: Peer, key: Key, call: Lock) -> LockDescriptor | None:
        """Return the descriptor on which a call has tried to take its lock, unless its owner has closed the file."""
        name = (True, call.handle) if call.owner is None else (False, call.owner)
        return locked.holders.get(name) if (locked := self._files.get((peer, key))) else None

    def _flock(self, locked: LockedFile, file: Handle, call: Lock, grant: str, job: str) -> None:
        if (holder := locked.holders.get((True, call.handle))) is None:
            holder = locked.holders[True, call.handle] = LockDescriptor(_apart_from(file.fd), grant)
            holder.handles.add(call.handle)
        try:
            fcntl.flock(holder.fd, _OPERATIONS[call.kind] | fcntl.LOCK_NB)
        except BlockingIOError:
            if call.kind != fcntl.F_WRLCK:
                raise
            holder.take(self._escrow.claim(job, file.identity, True, 0, NO_END))

    def _guard(self, locked: LockedFile, file: Handle, grant: str, job: str) -> None:
        if locked.guard is None:
            guard = LockDescriptor(_reopen(file.fd, os.O_RDWR), grant)
            with contextlib.ExitStack() as unless_taken:
                unless_taken.callback(lambda: os.close(guard.fd))
                try:
                    _apply(guard.fd, fcntl.F_WRLCK, 0, NO_END)
                except BlockingIOError:
                    guard.take(self._escrow.claim(job, file.identity, False, 0, NO_END))
                locked.stand_in, locked.guard = os.memfd_create("locks"), guard
                unless_taken.pop_all()

    def unlock(self, peer: Peer, key: Key, owner: int) -> None:
        """Release an owner's locks, unless another copy of its job has them too."""
        if (locked := self._files.get((peer, key))) and (holder := locked.holders.pop((False, owner), None)):
            os.close(holder.fd)

    def closed(self, peer: Peer, key: Key, handle: int) -> None:
        """Release what only this handle has kept."""
        if (locked := self._files.get((peer, key))) is None:
            return
        for name, holder in list(locked.holders.items()):
            holder.handles.discard(handle)
            if not holder.handles:
                os.close(locked.holders.pop(name).fd)
        locked.users.pop(handle, None)
        if locked.guard and not locked.users:
            os.close(locked.guard.fd)
            os.close(locked.stand_in)
            locked.guard = None
        if not locked.holders and not locked.guard:
            del self._files[peer, key]

    def release_all_but(self, grants: dict[str, bytes]) -> None:
        """Release the locks of the grants that have ended."""
        self._copies = {job: copies for job, copies in self._copies.items() if not copies.isdisjoint(grants)}
        self._release(lambda grant: grant not in grants)

    def settle(self, grant: str, job: str) -> None:
        """Leave a job's locks to one copy.  The others die later, and would be in its way until then."""
        self._escrow.settle(job)
        if others := self._copies.pop(job, set()) - {grant}:
            self._release(others.__contains__)

    def _release(self, is_over: Callable[[str], bool]) -> None:
        for (peer, key), locked in list(self._files.items()):
            for name in [name for name, holder in locked.holders.items() if is_over(holder.grant)]:
                os.close(locked.holders.pop(name).fd)
            for handle in [handle for handle, grant in locked.users.items() if is_over(grant)]:
                self.closed(peer, key, handle)

    def refuse_if_awaited(self, grant: str) -> None:
        """Raise EAGAIN if a program at home waits for a lock on a file that a grant has locked."""
        holders = (one for locked in self._files.values() for one in locked.holders.values() if one.grant == grant)
        inodes = {str(file_calls.status(holder.fd, cached=True).identity[1]) for holder in holders}
        if any(row[1] == "->" and row[6].rpartition(":")[2] in inodes for row in proc.lock_rows()):
            raise failure(errno.EAGAIN)

    def offer(self, grant: str, job: str) -> None:
        """Put a grant's locks into escrow.  Raises EBUSY if another job of its node relies on the same guard."""
        self._copies.setdefault(job, set()).add(grant)
        for locked in self._files.values():
            holders = [holder for name, holder in locked.holders.items() if name[0] or not locked.guard]
            files = [holder.fd for holder in holders if holder.grant == grant]
            if locked.guard and grant in locked.users.values():
                if set(locked.users.values()) != {grant}:
                    raise failure(errno.EBUSY)
                files.append(locked.guard.fd)
            for fd in files:
                self._escrow.add(job, os.dup(fd))


def _access(fd: int) -> int:
    return fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE


def _reopen(fd: int, access: int | None = None) -> int:
    try:
        return os.open(f"/proc/self/fd/{fd}", _access(fd) if access is None else access)
    except OSError:
        raise failure(errno.ENOLCK) from None


def _apart_from(fd: int) -> int:
    """Return a descriptor whose flock() the handle does not keep, unless the file's mode forbids another opening."""
    try:
        return _reopen(fd)
    except OSError:
        return os.dup(fd)


def _widen(holder: LockDescriptor, source: int) -> None:
    """Give an owner a descriptor for both kinds of lock.  Only shared locks can be taken twice on the way."""
    if any(kind == fcntl.F_WRLCK for kind, _, _ in holder.ranges):
        if _access(source) == os.O_RDONLY:
            raise failure(errno.ENOLCK)
        return
    fd = _reopen(source, os.O_RDWR)
    for kind, start, end in holder.ranges:
        _apply(fd, kind, start, end)
    holder.take(fd)
