"""Learns what changes in the directories around a job.

Each directory is listed once, between the pod's other work.  From then on inotify tells what this node changes there,
so the answer at a job's end costs no more for a large tree than for a small one.
"""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Iterable

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.host.linux import syscalls

MOST_DIRECTORIES, MOST_ENTRIES, MOST_CHANGED = 1000, 2000, 5000
"""`MOST_ENTRIES` limits the listing of each directory."""
SLICE_S, FINISH_S = 0.005, 3.0
SKEW_S = 5.0
"""The allowance for clock skew, since file times come from the server."""
_ATTRIB, _CLOSE_WRITE, _MOVED_FROM, _MOVED_TO, _CREATE, _DELETE = 0x4, 0x8, 0x40, 0x80, 0x100, 0x200
_OVERFLOW, _IS_DIRECTORY = 0x4000, 0x40000000
_EVENTS = _ATTRIB | _CLOSE_WRITE | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE
_EVENT = struct.Struct("iIII")


class PathWatch:
    """Tracks changed network paths for one pod.  It costs nothing until `add` is given a path."""

    def __init__(self) -> None:
        self.fd = -1
        self.mounts = NetworkMounts([])
        self._waiting: dict[str, int] = {}  # directories; the lowest rank is listed first
        self._listed: dict[str, int] = {}
        self._watched: dict[int, str] = {}
        self._changed: dict[str, float] = {}  # by the wall clock
        self._told: dict[str, set[str]] = {}  # by directory: paths from `note`, until that is listed

    @property
    def busy(self) -> bool:
        """Whether directories are still waiting to be listed by `work`."""
        return bool(self._waiting)

    def add(self, paths: Iterable[str], mounts: NetworkMounts) -> None:
        """Queue directory trees to be watched: each directory in `paths` first, then the parent of each other path."""
        self.mounts = mounts
        for path in paths:
            if os.path.isdir(path):
                self._want(path, 0)
            else:
                self._want(os.path.dirname(path), 1)

    def note(self, paths: Iterable[str], when: float) -> None:
        """Mark paths as changed, so that the next node also learns of the previous node's changes."""
        for path in paths:
            self._note(path, when)
            if (directory := os.path.dirname(path)) not in self._listed and len(self._told) < MOST_CHANGED:
                self._told.setdefault(directory, set()).add(path)

    def work(self, seconds: float = SLICE_S) -> None:
        """List pending directories for about this many seconds."""
        until = time.monotonic() + seconds
        while self._waiting and time.monotonic() < until:
            directory = min(self._waiting, key=self._waiting.__getitem__)
            rank = self._waiting.pop(directory)
            try:
                if rank <= 0 or directory in self._listed or len(self._listed) < MOST_DIRECTORIES:
                    self._list(directory, rank)
            except OSError:
                self._listed.pop(directory, None)  # it is gone, or not ours to read

    def hear(self) -> None:
        """Process pending inotify events."""
        try:
            data, at = os.read(self.fd, 1 << 20), 0
        except BlockingIOError:
            return
        while at < len(data):
            number, mask, _, length = _EVENT.unpack_from(data, at)
            at += _EVENT.size + length
            if mask & _OVERFLOW:
                self._waiting |= self._listed
            elif length and number in self._watched:
                self._heard(os.path.join(self._watched[number], os.fsdecode(data[at - length : at].strip(b"\0"))), mask)
            elif not mask & _EVENTS:  # the directory is gone
                self._watched.pop(number, None)

    def changed(self, since: float = 0.0) -> list[str]:
        """Return the paths that may be stale in another node's cache, most recently changed first."""
        if self.fd >= 0:
            self.hear()
        watched = set(self._watched.values())  # the user may have no inotify left
        self._waiting |= {path: rank for path, rank in self._listed.items() if path not in watched}
        self.work(FINISH_S)
        since = max(since, time.time() - self.mounts.trust_s) - SKEW_S
        return [path for path in self._latest() if self._changed[path] >= since]

    def copy(self) -> PathWatch:
        """Return a separate watch for a forked child, which would otherwise consume our events."""
        other = PathWatch()
        self.work(FINISH_S)
        for directory in self._listed:
            other._watch(directory)
        if self.fd >= 0:
            self.hear()
        other.mounts, other._changed = self.mounts, dict(self._changed)
        other._waiting, other._listed = dict(self._waiting), dict(self._listed)
        return other

    def close(self) -> None:
        """Release the inotify watches, which count against the user's limits."""
        fd, self.fd, self._watched = self.fd, -1, {}
        if fd >= 0:
            os.close(fd)

    def _want(self, directory: str, rank: int) -> None:
        room = rank <= 1 or len(self._waiting) < MOST_DIRECTORIES
        if room and directory not in self._listed and self.mounts.kind_at(directory):
            self._waiting[directory] = min(rank, self._waiting.get(directory, rank))

    def _watch(self, directory: str) -> None:
        try:
            if self.fd < 0:
                self.fd = syscalls.inotify()
            self._watched[syscalls.inotify_watch(self.fd, directory, _EVENTS)] = directory
        except OSError:
            return  # `changed` lists it again instead

    def _list(self, directory: str, rank: int) -> None:
        self._listed[directory] = rank
        self._watch(directory)  # first, so that nothing falls between the two
        unseen = self._told.pop(directory, set())
        with os.scandir(directory) as listing:
            self._note(directory, os.stat(directory).st_ctime)
            for _, entry in zip(range(MOST_ENTRIES), listing, strict=False):
                unseen.discard(entry.path)
                try:
                    self._note(entry.path, entry.stat(follow_symlinks=False).st_ctime)
                except OSError:
                    continue  # it has just been removed
                if entry.is_dir(follow_symlinks=False):  # .git and .cache must not use up the number, but .libs counts
                    self._want(entry.path, rank + (4 if entry.name.startswith(".") else 1))
        for path in unseen:  # the job may have deleted them before the watch began
            self._note(path, time.time())

    def _heard(self, path: str, mask: int) -> None:
        self._note(path, time.time())
        if mask & _IS_DIRECTORY and mask & (_DELETE | _MOVED_FROM):
            self._listed = {one: rank for one, rank in self._listed.items() if not f"{one}/".startswith(f"{path}/")}
        elif mask & _IS_DIRECTORY:
            self._want(path, 2)

    def _note(self, path: str, when: float) -> None:
        if when >= time.time() - self.mounts.trust_s - SKEW_S:
            for one in (path, os.path.dirname(path)):  # the directory outlasts its files below
                self._changed[one] = max(when, self._changed.get(one, 0.0))
        if len(self._changed) > 2 * MOST_CHANGED:
            self._changed = {one: self._changed[one] for one in self._latest()}

    def _latest(self) -> list[str]:
        """Return the changed paths, directories first: refreshing one refreshes all names in it."""
        return sorted(self._changed, key=lambda one: (one not in self._listed, -self._changed[one]))[:MOST_CHANGED]
