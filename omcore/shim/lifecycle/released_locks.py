"""Lets a stopped original release its file locks, so that its copy can take them while the original still exists."""

from __future__ import annotations

import fcntl
import os
import time

from omcore.capture.failures import Refused
from omcore.capture.file_locks import handover, listed
from omcore.capture.kinds.descriptors.home_locks import HomeLock
from omcore.capture.kinds.memory import record_locks
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.tracing.agent import CallFailed
from omcore.host.linux import procfs, range_locks

_COMMANDS = {"POSIX": fcntl.F_SETLK, "OFDLCK": fcntl.F_OFD_SETLK}


class _Lock:
    """A lock, from the words of its line in /proc/PID/fdinfo."""

    def __init__(self, pid: int, fd: int, words: list[str]) -> None:
        self.pid, self.fd = pid, fd
        _, self._kind, _, mode, *_, first, last = words
        if self._kind not in ("FLOCK", *_COMMANDS):
            raise Refused.for_now("it has just taken a lease")
        self._exclusive = mode == "WRITE"
        self._range = record_locks.range_of(first, last)

    def set(self, held: bool) -> None:
        """Take or release the lock without waiting; raises CallFailed if it is somebody else's."""
        with AgentSession(self.pid) as agent:
            if self._kind == "FLOCK":
                how = fcntl.LOCK_EX if self._exclusive else fcntl.LOCK_SH
                agent.call("flock", self.fd, (how if held else fcntl.LOCK_UN) | fcntl.LOCK_NB)
            else:
                how = fcntl.F_WRLCK if self._exclusive else fcntl.F_RDLCK
                lock = range_locks.packed(how if held else fcntl.F_UNLCK, *self._range)
                agent.call("fcntl", self.fd, _COMMANDS[self._kind], agent.argument(lock))


class ReleasedLocks:
    """The locks of these stopped processes, which must not be held by ptrace.  Raises Refused, SeizeError, OSError.

    `stamped`: those that other programs could take.
    """

    def __init__(self, pids: list[int], at_home: list[HomeLock], stamped: list[listed.FileLock]) -> None:
        self._stamped = stamped
        self._patience_s = handover.dying_s(sum(procfs.bytes_in(procfs.status(pid), "VmRSS") for pid in pids))
        self._until = 0.0
        self._locks = [
            _Lock(pid, fd, value.split())
            for pid, fd, _ in procfs.descriptors(pids)
            for name, value in procfs.fdinfo_rows(pid, fd)
            if name == "lock"
        ]
        self._locks += [_Lock(lock.pid, lock.fd, lock.line.split()) for lock in at_home]

    def release(self) -> None:
        """Release all locks."""
        for lock in self._locks:
            lock.set(held=False)

    def intrusion(self, awaited: str) -> str:
        """Return why the job must not continue after `take_again` has returned `awaited`, or ""."""
        if awaited:  # by the discarded copy at first
            self._until = self._until or time.monotonic() + self._patience_s
            return handover.intrusion(awaited, changed=False) if time.monotonic() > self._until else ""
        changed = (lock.path for lock in self._stamped if listed.has_changed(lock, lock.stamp))
        return handover.intrusion(path, changed=True) if (path := next(changed, "")) else ""

    def take_again(self) -> str:
        """Take all locks and return "", or take none and return the path of a file that cannot be locked now."""
        for lock in self._locks:
            try:
                lock.set(held=True)
            except CallFailed:
                self.release()  # whoever has this one may be waiting for another
                return os.readlink(f"/proc/{lock.pid}/fd/{lock.fd}")
        return ""
