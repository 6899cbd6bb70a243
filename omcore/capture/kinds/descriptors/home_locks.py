"""Carries the locks that a job's home holds for it through the file service.  Neither CRIU nor /proc shows them.

Between two nodes that use the service they go into an image of our own, and the copy takes them while the original has
them too.  Otherwise they are added to CRIU's image, and count as any other lock from there on.
"""

from __future__ import annotations

import fcntl
import os

from omcore.capture import image_entries
from omcore.capture.criu_fields import LockEntry
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.stored import Row
from omcore.capture.tracing.agent import CallFailed
from omcore.host.linux import range_locks
from omcore.host.linux.ptrace import SeizeError

IMAGE, OF_CRIU = "home-locks.img", LockEntry.IMAGE
POSIX, FLOCK, OFD = LockEntry.POSIX, LockEntry.FLOCK, LockEntry.OFD
_NAMES = {POSIX: "POSIX", FLOCK: "FLOCK", OFD: "OFDLCK"}


class HomeLock(Row):
    """A lock, as one descriptor of one process has it.  `kind` is F_RDLCK or F_WRLCK; a `length` of 0 has no end."""

    style: int
    kind: int
    pid: int
    fd: int
    start: int
    length: int

    @property
    def line(self) -> str:
        """What /proc/PID/fdinfo would show of it on a local disk."""
        mode = "WRITE" if self.kind == fcntl.F_WRLCK else "READ"
        last = self.start + self.length - 1 if self.length else "EOF"
        return f"1: {_NAMES[self.style]} ADVISORY {mode} {self.pid} 00:00:0 {self.start} {last}"


def add(images: int, name: str, locks: list[HomeLock]) -> None:
    """Add locks to `IMAGE` or to `OF_CRIU`; raises OSError or ValueError."""
    with image_entries.editing(images, LockEntry, name) as saved:
        saved += (
            LockEntry(style=one.style, kind=one.kind, pid=one.pid, fd=one.fd, start=one.start, length=one.length)
            for one in locks
        )


def read(images: int, name: str) -> list[HomeLock]:
    """Return the locks in `IMAGE` or in `OF_CRIU`; raises OSError, KeyError or ValueError."""
    saved = image_entries.read(images, LockEntry, name)
    return [HomeLock(one.style, one.kind, one.pid, one.fd, one.start, one.length) for one in saved]


def give(images: int, pids: list[int]) -> None:
    """Have the restored, stopped processes take the locks in `IMAGE`; raises OSError, KeyError or ValueError."""
    by_process: dict[int, list[HomeLock]] = {}
    for lock in read(images, IMAGE):
        if lock.pid not in pids or lock.style not in _NAMES or max(lock.kind, lock.fd >> 31, lock.start >> 63) > 1:
            raise ValueError(f"{IMAGE} is damaged")
        by_process.setdefault(lock.pid, []).append(lock)
    try:
        for pid, locks in by_process.items():
            with AgentSession(pid) as agent:
                for lock in locks:
                    if lock.style == FLOCK:
                        how = fcntl.LOCK_EX if lock.kind == fcntl.F_WRLCK else fcntl.LOCK_SH
                        agent.call("flock", lock.fd, how | fcntl.LOCK_NB)
                    else:
                        wanted = agent.argument(range_locks.packed(lock.kind, lock.start, lock.length))
                        agent.call(
                            "fcntl", lock.fd, fcntl.F_SETLK if lock.style == POSIX else fcntl.F_OFD_SETLK, wanted
                        )
    except CallFailed as error:
        path = os.readlink(f"/proc/{lock.pid}/fd/{lock.fd}")
        raise ValueError(f"its lock on {path} cannot be taken: {os.strerror(error.errno)}") from error
    except SeizeError as error:
        raise ValueError(f"its locks cannot be restored: {error}") from error


def is_of_java(path: str) -> bool:
    """Return whether a file has a JVM's counters.  Its lock only keeps other JVMs from clearing it away."""
    directory, name = os.path.split(path)
    return name.isdigit() and os.path.basename(directory).startswith("hsperfdata_")
