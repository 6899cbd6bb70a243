"""Takes over an original's locks in the pod of its copy, and finds out whether another program has got in between.

Before the original ends, the pod opens each locked file and asks for the lock: a *guard*.  It gets a shared lock at
once, and an exclusive one within a fraction of a millisecond of the original's end.  CRIU restores the copy without
its locks.  Guard and copy exchange an exclusive lock by way of a shared one, so no writer can come between them.
"""

from __future__ import annotations

import _thread
import errno
import fcntl
import os
import stat
import time
from collections.abc import Callable
from typing import Any

from omcore.capture import criu_images, image_entries, pod_processes
from omcore.capture.criu_fields import FileEntry, LockEntry
from omcore.capture.failures import Refused
from omcore.capture.file_locks import listed
from omcore.capture.file_locks.listed import FileLock
from omcore.capture.kinds.descriptors.home_locks import FLOCK, OF_CRIU, POSIX
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.capture.saved_facts import SavedFacts
from omcore.capture.temp_files.home_search import place_of
from omcore.capture.tracing.agent import Agent, CallFailed
from omcore.host.linux import procfs, range_locks
from omcore.host.linux.kernel import thread_starter
from omcore.host.linux.ptrace import SeizeError

_VIEW = "omview-home"  # the source of its mounts
_FLOCKS = {fcntl.F_RDLCK: fcntl.LOCK_SH, fcntl.F_WRLCK: fcntl.LOCK_EX, fcntl.F_UNLCK: fcntl.LOCK_UN}
_BUSY = (errno.EAGAIN, errno.EACCES)
_TRY_S, _EAGER_S, _LATER_S = 0.0002, 10.0, 0.005  # a call that blocks could not be ended, and NFS 4.0 polls slowly
_GIVE_UP_S = 60.0  # a node that is cut off does not hear of a rollback, and its guards would keep the original out
_SERVER_S = 2.0  # for a file server to learn that the original has ended
_DYING_S, _DYING_BYTES_S = 5.0, 1 << 30


def dying_s(size_bytes: int) -> float:
    """Return how long a killed copy may keep its locks: Linux frees its memory first."""
    return _DYING_S + size_bytes / _DYING_BYTES_S


def intrusion(path: str, changed: bool) -> str:
    """Return why a job must not continue whose lock has not kept another program out."""
    what = f"changed {path}, which the job had locked," if changed else f"took its lock on {path}"
    return f"another program {what} during a move"


class _Guard:
    """An open file of the pod's own, with the same claim as a lock.  Raises OSError."""

    def __init__(self, lock: FileLock) -> None:
        self.lock, self.held = lock, False
        if stat.S_IFMT(os.stat(lock.path).st_mode) not in (stat.S_IFREG, stat.S_IFDIR):
            raise OSError(errno.ENODEV, "opening it may have effects")
        both = os.O_RDWR if os.access(lock.path, os.R_OK) else os.O_WRONLY
        access = both if lock.exclusive and lock.writes else os.O_RDONLY
        self._fd = os.open(lock.path, access | os.O_NONBLOCK | os.O_CLOEXEC)

    def set(self, kind: int) -> bool:
        """Take, change or release the lock; False if that is not possible now."""
        try:
            if self.lock.style == FLOCK:
                fcntl.flock(self._fd, _FLOCKS[kind] | fcntl.LOCK_NB)
            else:
                range_locks.take(self._fd, (kind, self.lock.start, self.lock.length))
        except OSError:
            return False
        return True

    def take(self) -> bool:
        """Try once to get the lock."""
        self.held = self.held or self.set(self.lock.kind)
        return self.held

    def close(self) -> None:
        """Give up the lock, also for any fork of ours that has the file."""
        self.set(fcntl.F_UNLCK)
        os.close(self._fd)


class Handover:
    """The locks of one arriving job.  `private`: the directories that its pod has to itself.

    Call `await_original` while the original lives, if it does; `secure` when it has ended; `give` after the restore.
    """

    def __init__(self, saved: dict[str, Any], private: list[str]) -> None:
        found = listed.read(saved)
        self.locks, self.is_late = found.locks, found.late
        self.problem = ""  # why the job must not continue
        self._viewed, self._streamed = found.viewed, SavedFacts.of(saved).streamed
        self._pids = saved["pids"]
        self._open = {one.claim: one for one in self.locks if place_of(one.path) not in private}
        self._stamps = {claim: one.stamp for claim, one in self._open.items()}  # of those that may have a gap
        self._guards: dict[object, _Guard] = {}
        self._awaited = self._asking = False
        self._size_bytes = 0
        self._idle = _thread.allocate_lock()

    def await_original(self) -> None:
        """Begin to ask for the locks.  Raises OSError."""
        self._awaited = True
        self._stamps = {claim: listed.stamp_of(one) for claim, one in self._open.items()}
        for claim, lock in self._open.items():
            # Home's server has kept these, for the first process that asks.
            deposited = not self._viewed and (lock.style != POSIX or not lock.exclusive) and _is_served(lock.path)
            guard = None if deposited else self._guard(lock)
            if (guard and guard.take()) or (deposited and not self._streamed):
                del self._stamps[claim]
        if self._guards:
            pod_processes.keep_clear_of(self._pids)  # a thread takes a PID
            self._idle.acquire()
            self._asking = True
            try:
                thread_starter.start(self._ask)
            except RuntimeError as error:
                self._idle.release()
                raise OSError(errno.EAGAIN, f"the pod cannot start a thread: {error}") from error

    def _guard(self, lock: FileLock) -> _Guard | None:
        try:
            self._guards[lock.claim] = guard = _Guard(lock)
        except OSError:
            return None  # the copy asks for that lock itself
        return guard

    def _ask(self) -> None:
        began = time.monotonic()
        try:
            while self._asking and (self.is_late or time.monotonic() < began + _GIVE_UP_S):
                missing = [guard for guard in self._guards.values() if not guard.take()]
                time.sleep(_TRY_S if missing and time.monotonic() < began + _EAGER_S else _LATER_S)
            if self._asking:
                self._drop_guards()
                self._awaited, self._stamps = False, {claim: one.stamp for claim, one in self._open.items()}
        finally:
            self._idle.release()

    def _stop_asking(self) -> None:
        self._asking = False
        with self._idle:
            pass

    def leave_out(self, images: int) -> None:
        """Take the locks out of CRIU's image, or it would wait for our guards; raises OSError or ValueError."""
        if self.locks and OF_CRIU in os.listdir(images):
            self._size_bytes = criu_images.sum_of_images(images)
            ours = {(lock.pid, lock.fd) for lock in self.locks}
            with image_entries.editing(images, LockEntry) as saved:
                saved[:] = [one for one in saved if one.style & LockEntry.LEASE or (one.pid, one.fd) not in ours]

    def secure(self) -> None:
        """Get the guards' locks now that the original has ended, or note the `problem`.  Raises Refused."""
        self._stop_asking()
        if not self._awaited:
            for lock in self._open.values():
                self._guard(lock)
        if not self._guards:
            return
        began, network = time.monotonic(), NetworkMounts()
        for guard in self._guards.values():
            lock = guard.lock
            remote = bool(network.kind_at(lock.path))
            if self.is_late or not self._awaited:
                patience_s = dying_s(self._size_bytes)
            else:
                patience_s = _SERVER_S if remote or self._viewed or _is_served(lock.path) else 0.0
            had = _within(began + patience_s, guard.take)
            if not (had or self._awaited) and remote:  # the server keeps the locks of a node that has lost power
                raise Refused(f"its lock on {lock.path} is not free", "Try again when it is.")
            self._judge(lock, had)

    def excuse_sizes(self, images: int) -> None:
        """Let CRIU restore a job with a `problem` whatever has been written, so that it can end and say why."""
        if not self.problem:
            return
        paths = {lock.name for lock in self.locks}
        with image_entries.editing(images, FileEntry) as files:
            for file in image_entries.regular_files(files):
                if file.name in paths:
                    file.size = None

    def _judge(self, lock: FileLock, had: bool) -> None:
        before = self._stamps.pop(lock.claim, "")
        if not self.problem and (not had or (before and listed.has_changed(lock, before))):
            self.problem = intrusion(lock.path, changed=had)

    def give(self) -> None:
        """Have the stopped copy take its locks, or note the `problem`.  Raises OSError or SeizeError."""
        for pid in dict.fromkeys(lock.pid for lock in self.locks):
            with AgentSession(pid) as agent:
                for lock in self.locks:
                    if lock.pid == pid and not self.problem:
                        self._judge(lock, self._pass_on(agent, lock))
        self.close()

    def give_late(self) -> None:
        """Do `secure` and `give` for a copy that is the only one already, so that a failure is a `problem` too."""
        try:
            self.secure()
            self.give()
        except (OSError, Refused, SeizeError) as error:
            self.problem = f"its locks could not be restored ({error})"
            self.close()

    def _pass_on(self, agent: Agent, lock: FileLock) -> bool:
        if guard := self._guards.get(lock.claim):
            if lock.exclusive and guard.set(fcntl.F_RDLCK):
                try:
                    _set(agent, lock, fcntl.F_RDLCK)
                except CallFailed as error:
                    if error.errno != errno.EBADF:  # it cannot read the file, which a shared lock may need
                        raise
            elif not lock.exclusive:
                _set(agent, lock, lock.kind)
            self._guards.pop(lock.claim).close()
        patience_s = 0.0 if guard and not _is_served(lock.path) else _DYING_S if self.is_late else _SERVER_S
        return _within(time.monotonic() + patience_s, lambda: _set(agent, lock, lock.kind))

    def close(self) -> None:
        """Drop the guards that are left."""
        self._stop_asking()
        self._drop_guards()

    def _drop_guards(self) -> None:
        while self._guards:
            self._guards.popitem()[1].close()


def _set(agent: Agent, lock: FileLock, kind: int) -> bool:
    """Have a process take its lock as this kind; False if another has it.  Raises CallFailed."""
    try:
        if lock.style == FLOCK:
            agent.call("flock", lock.fd, _FLOCKS[kind] | fcntl.LOCK_NB)
        else:
            wanted = agent.argument(range_locks.packed(kind, lock.start, lock.length))
            agent.call("fcntl", lock.fd, fcntl.F_SETLK if lock.style == POSIX else fcntl.F_OFD_SETLK, wanted)
    except CallFailed as error:
        if error.errno not in _BUSY:
            raise
        return False
    return True


def _within(until: float, attempt: Callable[[], bool]) -> bool:
    while True:
        is_last = time.monotonic() >= until
        if attempt():
            return True
        if is_last:
            return False
        time.sleep(_TRY_S)


def _is_served(path: str) -> bool:
    try:
        device = os.stat(path).st_dev
    except OSError:
        return False
    return (mount := procfs.mount_of(device, procfs.mounts())) is not None and mount.source == _VIEW
