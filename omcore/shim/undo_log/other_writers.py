"""Notices when another program writes to a file that the job has changed, since a restart must not undo that.

Writes are not trapped.  But the job cannot change a file that it has closed without a trapped call.  So its size and
time are noted soon after the file is closed, and compared at the next such call, or by the restart.  While the job
has a file open, its store is touched at each beat: a restart then knows until when a change can be the job's.
While it has a log open, the beat is quick.  Who appends to that meanwhile is for `open_logs.py` to tell.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterable

from omcore.shim.undo_log import holders, records
from omcore.shim.undo_log.open_logs import OpenLogs
from omcore.shim.undo_log.records import ABSENT, Record
from omcore.shim.undo_log.segment_writer import SegmentWriter

BEAT_S, QUICK_BEAT_S = 2.0, 0.25
_SOON_S = 0.01
_LOGS_S = 0.1
_IDLE_PER_LOOK = 50  # the looks take at most one part in so many of a core


class OtherWriters:
    """Follows the files of one segment from open to closed.  All methods may raise OSError."""

    def __init__(self, journal: SegmentWriter, inherited: Iterable[str]) -> None:
        """`inherited` are the files that the job has open for writing already."""
        self._journal = journal
        self._open = set(inherited)  # perhaps
        self._closed: dict[str, Record] = {}  # lately; a file that is opened again and again needs no records
        self._resting: dict[str, Record] = {}  # as the log has them
        self._wait_s = self._least_s = _SOON_S
        self._look_at = self._beat_at = time.monotonic() + BEAT_S
        self._touched: set[str] = set()  # stores, since the last beat began
        self._logs, self._logs_at = OpenLogs(self._open), 0.0
        for path in self._logs.paths:
            journal.add(Record(records.STIRS, path, store=journal.store_of(path), size=self._logs.size_of(path)))
        self._quick: set[str] = set()
        self._quick_at = 0.0
        self._fresh: set[str] = set()  # closed until the call that is about to open them for appending
        self._calls: dict[str, int] = {}  # how many are under way
        for path in self._logs.paths:
            self._beat_quickly(path)

    def close(self) -> None:
        """Free what the kernel holds for us."""
        self._logs.close()

    def before(self, path: str, appends: bool = False) -> list[Record]:
        """Return what must be recorded before the job changes a file again, or opens it for appending."""
        if appends and path in self._logs.followed:
            self._logs.count(path, 1)
        elif appends and path not in self._open and path not in self._calls:
            self._fresh.add(path)
        else:
            self._fresh.discard(path)
            if path in self._logs.followed:
                self._look_at_logs()
                self._logs.forget(path)
        self._calls[path] = self._calls.get(path, 0) + 1
        self._open.discard(path)
        found = [Record(records.STIRS, path)] if path in self._resting else []
        left = self._closed.pop(path) if path in self._closed else self._resting.pop(path, None)
        if left and (state := self._state(path)) and (state.size != left.size or _is_rewritten(left, state)):
            found.append(Record(records.SHARED, path))
        return found

    def after(self, path: str, appends: bool = False, succeeded: bool = True) -> None:
        """Note that the job may have a file open."""
        if appends and succeeded:
            self._beat_quickly(path)
            if path in self._fresh:
                self._logs.follow(path, 1)
        elif appends:
            self._logs.count(path, -1)
        self._fresh.discard(path)
        if (left := self._calls.pop(path, 1) - 1) > 0:
            self._calls[path] = left
        self._closed.pop(path, None)
        self._open.add(path)
        self._logs.opened(path)
        if self._journal.store_of(path) not in self._touched:  # or this change would seem to follow the job's death
            self._touch([path])
        self._wait_s = self._least_s
        self._look_at = min(self._look_at, time.monotonic() + self._wait_s)

    def _beat_quickly(self, path: str) -> None:
        if path not in self._quick:
            self._quick.add(path)
            self._journal.add(Record(records.QUICK, path))

    def forget_below(self, directory: str) -> None:
        """Stop following the files of a directory that has been renamed."""
        below = f"{directory}/"
        for path in [path for path in self._logs.followed if path.startswith(below)]:
            self._logs.forget(path)
        self._open = {path for path in self._open if not path.startswith(below)}
        self._closed = {path: one for path, one in self._closed.items() if not path.startswith(below)}
        self._resting = {path: one for path, one in self._resting.items() if not path.startswith(below)}

    def tick(self) -> int | None:
        """Do what is due; return the milliseconds until the next call, or None."""
        if not (self._open or self._closed):
            return None
        if (now := time.monotonic()) >= self._look_at:
            self._look()
            self._least_s = max(_SOON_S, _IDLE_PER_LOOK * (time.monotonic() - now))
            self._wait_s = max(self._least_s, min(2 * self._wait_s, BEAT_S))
            self._look_at = now + self._wait_s
        has_logs = self._logs.paths or self._logs.followed
        if has_logs and now >= self._logs_at:
            self._look_at_logs()
        if now >= self._beat_at:
            self.beat()
            self._beat_at = now + BEAT_S
        due = min(self._look_at, self._beat_at, self._logs_at if has_logs else self._beat_at)
        if now >= self._quick_at and (quick := self._quick & self._open | self._closed.keys() & self._quick):
            self._touch(quick)
            self._quick_at = now + QUICK_BEAT_S
        due = min(due, self._quick_at) if self._quick_at > now else due
        return int((due - now) * 1000) + 1

    def beat(self) -> None:
        """Record the files that are closed, and that the job is alive."""
        self._look_at_logs()
        self._touched.clear()
        self._touch((*self._open, *self._closed))
        closed, self._closed = self._closed, {}
        self._journal.add(*closed.values())
        self._resting |= closed

    def pause(self) -> None:
        """Beat for the stopped job, and record the sizes with which the next segment must find its logs."""
        self.beat()
        self._journal.add(*(Record(records.PAUSES, one, size=self._logs.size_of(one)) for one in self._logs.followed))

    def _touch(self, paths: Iterable[str]) -> None:
        for store in set(map(self._journal.store_of, paths)):
            os.utime(store)
            self._touched.add(store)

    def _look_at_logs(self) -> None:
        began = time.monotonic()
        if shared := self._logs.look():
            self._journal.add(*(Record(records.SHARED, path) for path in shared))
            self._journal.flush()
        self._logs_at = began + max(_LOGS_S, _IDLE_PER_LOOK * (time.monotonic() - began))

    def _look(self) -> None:
        closed = self._open
        for _ in range(2):  # one pass misses a descriptor that changes its number or its process meanwhile
            closed = closed and closed - holders.of(closed).keys()
        moved = {one for one in set(map(os.path.dirname, closed)) if os.path.realpath(one) != one}
        for path in list(closed):
            if (state := self._state(path)) is None:
                continue
            self._open.remove(path)
            if os.path.dirname(path) not in moved:  # else it is another file's name now
                self._closed[path] = state
        if ended := self._closed.keys() & self._logs.followed:  # their sizes tell from here on
            self._look_at_logs()
            for path in ended:
                self._logs.forget(path)

    def _state(self, path: str) -> Record | None:
        """Return how a file rests; None if the job could change it under another name."""
        self._journal.refresh(path)
        try:
            info = os.lstat(path)
        except OSError:  # it is missing, or out of the job's reach too
            return Record(records.RESTS, path, size=ABSENT)
        is_file = stat.S_ISREG(info.st_mode)
        if is_file and info.st_nlink > 1:
            return None
        return Record(records.RESTS, path, size=info.st_size if is_file else 0, mtime=info.st_mtime_ns)


def _is_rewritten(left: Record, now: Record) -> bool:
    """The job itself can only have set the time, as `tar` and `cp -p` do; but then hardly to a later one."""
    return left.size > 0 and now.mtime > left.mtime
