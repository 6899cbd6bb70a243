"""Notices when another program writes to a file that the job has changed, since a restart must not undo that.

Writes are not trapped.  But the job cannot change the size of a file that it has closed without a trapped call.  So the
size is noted soon after the file is closed, and compared at the next such call, or by the restart.  While the job has a
file open, its store is touched at each beat: a restart then knows until when a change can be the job's.
Who appends to it meanwhile is for `open_logs.py` to tell.
"""

from __future__ import annotations

import os
import stat
import time

from omcore.capture import processes
from omcore.host.linux import procfs, syscalls
from omcore.shim.undo_log import records
from omcore.shim.undo_log.journal import Journal
from omcore.shim.undo_log.open_logs import OpenLogs
from omcore.shim.undo_log.records import ABSENT, Record

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

BEAT_S = 2.0
_SOON_S = 0.01
_LOGS_S = 0.1
_IDLE_PER_LOOK = 50  # the looks take at most one part in so many of a core


class OtherWriters:
    """Follows the files of one segment from open to closed.  All methods may raise OSError."""

    def __init__(self, journal: Journal, inherited: Iterable[str]) -> None:
        """`inherited` are the files that the job has open for writing already."""
        self._journal = journal
        self._open = set(inherited)  # perhaps
        self._closed: dict[str, Record] = {}  # lately; a file that is opened again and again needs no records
        self._resting: dict[str, int] = {}  # the sizes that the log has
        self._wait_s = self._least_s = _SOON_S
        self._look_at = self._beat_at = time.monotonic() + BEAT_S
        self._logs, self._logs_at = OpenLogs(self._open), 0.0
        journal.add(*(Record(records.STIRS, path, store=journal.store_of(path)) for path in self._logs.paths))

    def before(self, path: str) -> list[Record]:
        """Return what must be recorded before the job changes a file again."""
        self._open.discard(path)
        found = [Record(records.STIRS, path)] if path in self._resting else []
        size = self._closed.pop(path).size if path in self._closed else self._resting.pop(path, None)
        if size is not None and (state := _state(path)) and state.size != size:
            found.append(Record(records.SHARED, path))
        return found

    def after(self, path: str) -> None:
        """Note that the job may have a file open."""
        self._closed.pop(path, None)
        self._open.add(path)
        self._logs.opened(path)
        self._wait_s = self._least_s
        self._look_at = min(self._look_at, time.monotonic() + self._wait_s)

    def forget_below(self, directory: str) -> None:
        """Stop following the files of a directory that has been renamed."""
        below = f"{directory}/"
        self._open = {path for path in self._open if not path.startswith(below)}
        self._closed = {path: one for path, one in self._closed.items() if not path.startswith(below)}
        self._resting = {path: size for path, size in self._resting.items() if not path.startswith(below)}

    def tick(self) -> int | None:
        """Do what is due; return the milliseconds until the next call, or None."""
        if not (self._open or self._closed):
            return None
        if (now := time.monotonic()) >= self._look_at:
            self._look()
            self._least_s = max(_SOON_S, _IDLE_PER_LOOK * (time.monotonic() - now))
            self._wait_s = max(self._least_s, min(2 * self._wait_s, BEAT_S))
            self._look_at = now + self._wait_s
        if self._logs.paths and now >= self._logs_at:
            self._look_at_logs()
        if now >= self._beat_at:
            self.beat()
            self._beat_at = now + BEAT_S
        due = min(self._look_at, self._beat_at, self._logs_at if self._logs.paths else self._beat_at)
        return int((due - now) * 1000) + 1

    def beat(self) -> None:
        """Record the files that are closed, and that the job is alive."""
        self._look_at_logs()
        for store in set(map(self._journal.store_of, (*self._open, *self._closed))):
            os.utime(store)
        closed, self._closed = self._closed, {}
        self._journal.add(*closed.values())
        self._resting |= {path: record.size for path, record in closed.items()}

    def _look_at_logs(self) -> None:
        began = time.monotonic()
        if shared := self._logs.look():
            self._journal.add(*(Record(records.SHARED, path) for path in shared))
            self._journal.flush()
        self._logs_at = began + max(_LOGS_S, _IDLE_PER_LOOK * (time.monotonic() - began))

    def _look(self) -> None:
        closed = self._open
        for _ in range(2):  # one pass misses a descriptor that changes its number or its process meanwhile
            closed = closed and closed - open_for_writing(closed)
        for path in list(closed):
            if (state := _state(path)) is None:
                continue
            self._open.remove(path)
            if os.path.realpath(directory := os.path.dirname(path)) == directory:  # else it is another file's name now
                self._closed[path] = state


def open_for_writing(among: set[str] | None = None) -> set[str]:
    """Return the paths that the job has open for writing."""
    found = set()
    for pid, fd, link in procfs.descriptors(processes.pids()):
        try:
            if (among is None or link in among) and os.lstat(f"/proc/{pid}/fd/{fd}").st_mode & stat.S_IWUSR:
                found.add(link)
        except OSError:
            continue  # it has been closed
    return found


def _state(path: str) -> Record | None:
    """Return how a file rests; None if the job could change it under another name."""
    syscalls.revalidate(path)
    try:
        info = os.lstat(path)
    except OSError:  # it is missing, or out of the job's reach too
        return Record(records.RESTS, path, size=ABSENT)
    if stat.S_ISREG(info.st_mode) and info.st_nlink > 1:
        return None
    return Record(records.RESTS, path, size=info.st_size if stat.S_ISREG(info.st_mode) else 0, mtime=info.st_mtime_ns)
