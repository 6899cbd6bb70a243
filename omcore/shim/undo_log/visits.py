"""Notices when another program on the job's node opens one of its logs for writing, and closes it again.

The kernel reports the end of each such opening, though not whose it was.  But those of the job are all trapped, so one
more is another program's, however much the job writes meanwhile.  Programs on other nodes are not reported.
"""

from __future__ import annotations

import os
import struct

import msgspec

from omcore.common.libc import libc
from omcore.host.linux import syscalls
from omcore.shim.undo_log import holders

_CLOSE_WRITE, _CLOSE_NOWRITE, _OPEN = 0x8, 0x10, 0x20
_SPARE = 32  # instances of inotify that stay for the user's programs, of 128 as a rule
_EVENT = struct.Struct("iI8x")  # that of a file has no name


class _Log(msgspec.Struct, eq=False):
    """The openings of one file."""

    path: str
    own: int  # the job's, less all that have ended
    announced: int = 0  # the job's that have not been reported yet
    foreign: int = 0  # others that have begun since the watch, except readers that have ended
    was_closed: bool = False  # since the last look

    def hear(self, event: int) -> None:
        if event & _OPEN and self.announced:
            self.announced -= 1
        elif event & _OPEN:
            self.foreign += 1
        elif event & _CLOSE_NOWRITE:
            self.foreign = max(0, self.foreign - 1)
        elif event & _CLOSE_WRITE:
            self.own, self.was_closed = self.own - 1, True


class Visits:
    """Follows files of which all of the job's openings are known."""

    def __init__(self) -> None:
        self._fd, self._has_tried = -1, False
        self._logs: dict[int, _Log] = {}  # by watch
        self._watches: dict[str, int] = {}

    def follow(self, path: str, openings: int) -> None:
        """Begin with a file that the job has opened so many times."""
        if not self._has_tried:
            self._fd, self._has_tried = _instance(), True
        try:
            watch = syscalls.inotify_watch(self._fd, path, _OPEN | _CLOSE_WRITE | _CLOSE_NOWRITE)
        except OSError:  # the user has no watch left, or may not read the file
            return
        if other := self._logs.get(watch):  # the job writes to it under two names
            self.forget(other.path)
        else:
            self._logs[watch], self._watches[path] = _Log(path, openings), watch

    def count(self, path: str, openings: int) -> None:
        """Note that the job is about to open a file, or with -1 that this has failed."""
        if log := self._logs.get(self._watches.get(path, -1)):
            self.hear()
            log.own += openings
            log.announced = max(0, log.announced + openings)

    def forget(self, path: str) -> None:
        """Stop following a file."""
        if self._logs.pop(watch := self._watches.pop(path, -1), None):
            libc.inotify_rm_watch(self._fd, watch)

    def close(self) -> None:
        """Stop following all files."""
        if self._fd >= 0:
            os.close(self._fd)
        self._fd, self._logs, self._watches = -1, {}, {}

    def hear(self) -> None:
        """Read what has been reported.  The kernel merges a report with an equal one that is still unread."""
        for watch, event in _EVENT.iter_unpack(self._events()):
            if log := self._logs.get(watch):
                log.hear(event)

    def look(self) -> list[str]:
        """Return the files that have turned out to have another writer."""
        self.hear()
        closed = {log.path: log for log in self._logs.values() if log.was_closed}
        held, shared = holders.of(closed), []
        for path, log in closed.items():
            still, log.was_closed = holders.openings(held.get(path, [])), False
            if log.own < len(still):  # a shell may have put another file under a descriptor meanwhile
                still = [one for one in holders.openings(still) if one in holders.of([path]).get(path, ())]
            if log.own < len(still) and log.foreign:
                shared.append(path)
            log.own = max(log.own, len(still))  # an older opening has ended, such as that of a copy which has moved
        return shared

    def _events(self) -> bytes:
        try:
            return os.read(self._fd, 1 << 16) if self._logs else b""
        except BlockingIOError:
            return b""


def _instance() -> int:
    """Return an instance of inotify, or -1 if the user has few left."""
    made: list[int] = []
    try:
        while len(made) <= _SPARE:
            made.append(syscalls.inotify())
        return made.pop()
    except OSError:
        return -1
    finally:
        for fd in made:
            os.close(fd)
