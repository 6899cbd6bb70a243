"""Carries the POSIX record locks that CRIU loses.

Where processes share an open file, as after fork(), CRIU saves the locks of the first one only.  And it loses those on
mapped files, such as LMDB's and SQLite's WAL index: it restores a lock, then opens the file once more in order to map
it.  Closing that descriptor releases all record locks that the process has on the file.
"""

from __future__ import annotations

import errno
import fcntl
import os
import time

from omcore.capture import image_entries
from omcore.capture.criu_fields import LockEntry
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.tracing.agent import Agent, CallFailed
from omcore.host.linux import procfs, range_locks

_WAIT_S, _PAUSE_S = 5.0, 0.01  # for another process that has taken the lock in between


def range_of(first: str, last: str) -> tuple[int, int]:
    """Return the start and length of a lock, from the last two words of its line in /proc."""
    return int(first), 0 if last == "EOF" else int(last) - int(first) + 1


def add_missing(images: int, pids: list[int]) -> None:
    """Add the locks that CRIU has left out of the images of these stopped processes; raises OSError or ValueError."""
    held = {}
    for pid, fd, link in procfs.descriptors(pids):
        if link.startswith("/") and b" POSIX " in (info := procfs.read(pid, f"fdinfo/{fd}")):
            lines = (value.split() for name, value in procfs.parse_rows(info) if name == "lock")
            held[pid, fd] = [words for words in lines if words[1] == "POSIX"]
    if not held:
        return
    with image_entries.editing(images, LockEntry) as saved:
        for lock in saved:
            if lock.style & LockEntry.POSIX:
                held.pop((lock.pid, lock.fd), None)
        for (pid, fd), locks in held.items():
            for _, _, _, mode, *_, first, last in locks:
                kind = fcntl.F_WRLCK if mode == "WRITE" else fcntl.F_RDLCK
                start, length = range_of(first, last)
                saved.append(LockEntry(style=LockEntry.POSIX, kind=kind, pid=pid, fd=fd, start=start, length=length))


def take_again(images: int, pids: list[int]) -> None:
    """Give restored processes the locks that they lack; raises OSError, SeizeError, KeyError or ValueError."""
    lost: dict[int, list[LockEntry]] = {}
    for lock in image_entries.read(images, LockEntry):
        is_wanted = lock.style & LockEntry.POSIX and lock.pid in pids
        if is_wanted and b" POSIX " not in procfs.read(lock.pid, f"fdinfo/{lock.fd}"):
            if (lock.start | lock.length) >> 64:
                raise ValueError(f"{LockEntry.IMAGE} is damaged")
            lost.setdefault(lock.pid, []).append(lock)
    until = time.monotonic() + _WAIT_S
    for pid, locks in lost.items():
        with AgentSession(pid) as agent:
            for lock in locks:
                _take(agent, lock.fd, range_locks.packed(lock.kind & 3, lock.start, lock.length), until)


def _take(agent: Agent, fd: int, lock: bytes, until: float) -> None:
    while True:
        try:
            agent.call("fcntl", fd, fcntl.F_SETLK, agent.argument(lock))
        except CallFailed as error:
            if error.errno not in (errno.EAGAIN, errno.EACCES):
                raise
            if time.monotonic() > until:
                raise ValueError(f"another process has locked {os.readlink(f'/proc/{agent.pid}/fd/{fd}')}") from error
            time.sleep(_PAUSE_S)
        else:
            return
