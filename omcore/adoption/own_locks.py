"""Decides whether the file locks of a program can pass to its copy, and waits for the end of short ones.

The copy gets them by the rules of `capture/file_locks`, as soon as the deputy has closed the program's files.
"""

from __future__ import annotations

import contextlib
import os
import random
import time
from collections.abc import Callable, Iterator

from omcore.capture.failures import Refused
from omcore.capture.file_locks import listed, moments
from omcore.capture.file_locks.listed import FileLock
from omcore.capture.kinds.descriptors.home_locks import POSIX
from omcore.host.linux import kcmp, procfs
from omcore.preflight import outsiders
from omcore.preflight.job_facts import Findings

_PAUSE_S = 0.004


def add_obstacles(found: Findings, pids: list[int]) -> None:
    """Record each lock that would not end with these processes, or that another process would get then."""
    for key, pid, path in _obstacles(found.root_pid, pids) if found.locks else ():
        found.hold(key, " ".join((*(task.name for task in procfs.stats([pid])), str(pid))), path)


def _obstacles(root: int, pids: list[int]) -> Iterator[tuple[str, int, str]]:
    is_inside, locked = outsiders.Members(root, pids).__contains__, {}
    for pid, fd, link in procfs.descriptors(pids):
        with contextlib.suppress(OSError):  # it was closed
            for words in (value.split() for name, value in procfs.fdinfo_rows(pid, fd) if name == "lock"):
                path = locked[words[5]] = link.removesuffix(procfs.DELETED)
                renamed = path != link and os.stat(f"/proc/{pid}/fd/{fd}").st_nlink
                if words[1] == "LEASE" or fd <= 2 or renamed:
                    yield "lock_stays", pid, path
                elif words[1] == "FLOCK" and path == link and _is_hidden_outsider(int(words[4]), is_inside):
                    yield "lock_shared", int(words[4]), path
    yield from (("lock_awaited", pid, path) for pid, path in outsiders.of_locks(locked, root))
    of_open_files = [lock for lock in listed.held_by(pids) if lock.style != POSIX]
    paths = {lock.path for lock in of_open_files}
    for pid, fd, link in procfs.descriptors(procfs.pids()) if paths else ():
        if link in paths and not is_inside(pid) and any(_shares(lock, pid, fd) for lock in of_open_files):
            yield "lock_shared", pid, link


def _shares(lock: FileLock, pid: int, fd: int) -> bool:
    if not any(one.fd == fd and one.claim == lock.claim for one in listed.held_by([pid])):
        return False
    return lock.exclusive or kcmp.same_file(lock.pid, lock.fd, pid, fd, if_unavailable=True)


def _is_hidden_outsider(taker: int, is_inside: Callable[[int], bool]) -> bool:
    """Return whether the process that took a lock lives outside, and we cannot see whether it still has that."""
    return taker > 0 and not is_inside(taker) and not os.access(f"/proc/{taker}/fd", os.R_OK)


class Moment:
    """Finds a moment at which a program holds no short lock.  `pids` lists its processes."""

    def __init__(self, pids: Callable[[], list[int]]) -> None:
        self._pids, self._ages = pids, moments.LockAges()

    def _short(self) -> FileLock | None:
        return self._ages.short(listed.held_by(self._pids()), time.monotonic())

    def wait(self) -> None:
        """Return at such a moment; raises Refused if none comes."""
        until = time.monotonic() + moments.WAIT_S
        while lock := self._short():
            if time.monotonic() > until:
                refusal = moments.refusal(lock)
                raise Refused(refusal.text, refusal.hint)  # another try would only wait again
            time.sleep(random.uniform(0, _PAUSE_S))

    def check(self) -> None:
        """Raise Refused if the program has taken one before it was stopped."""
        if lock := self._short():
            raise moments.refusal(lock, short_lock=True)
