"""The files in which a job's home keeps its output and its pending signals."""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Iterable
from pathlib import Path

from omcore.common.file_server import Stalled, bounded, deferred, patiently
from omcore.common.libc import libc
from omcore.common.stored import replace_file
from omcore.jobs.held_file import HeldFile
from omcore.protocol.frames import is_signal

MOST_SIGNALS = 256
"""The maximum number of signals that may wait for the runner."""

LEAST_KEPT = 1 << 20
"""No log is cut below this to make room for others.  A log with a higher limit keeps its beginning as well."""
_HEAD_STEP = LEAST_KEPT // 2

_PUNCH_HOLE_KEEP_SIZE = 0x03


class LogFile:
    """One output stream on disk: file offset = stream offset.  What lies between `head` and `floor` is a hole."""

    @bounded
    def __init__(self, path: Path, keep_bytes: int, floor: int = 0) -> None:
        """Open the log.  `floor` is the first offset kept here; a shorter file is extended.  Raises OSError."""
        self.file = HeldFile(path)
        self._keep = keep_bytes
        self._keeps_head = keep_bytes > LEAST_KEPT
        self.end = os.fstat(self.file.fd).st_size
        self.head = data_start = 0
        with contextlib.suppress(OSError):
            hole = os.lseek(self.file.fd, 0, os.SEEK_HOLE) if self.end else 0
            if hole < self.end and not hole % _HEAD_STEP:  # some file systems make other holes of a job's zeros
                data_start, self.head = os.lseek(self.file.fd, hole, os.SEEK_DATA), 0 if floor else hole
        self.floor = min(max(data_start, floor), self.end)
        if floor > self.end:
            self.skip(floor)

    def append(self, data: bytes | memoryview) -> None:
        """Append to the log.  On OSError (disk full), only the bytes actually written are counted."""
        view = memoryview(data)
        while view:
            done = self.file.call(os.pwrite, view, self.end)
            self.end += done
            view = view[done:]

    def skip(self, offset: int) -> None:
        """Advance the log to a later offset, leaving a gap.  Raises OSError."""
        self.file.call(os.ftruncate, offset)
        self.end = self.floor = offset

    @patiently()
    def rewind(self, offset: int) -> None:
        """Truncate the log to an earlier offset, from which it is rewritten.  Raises OSError."""
        self.file.call(os.ftruncate, offset)
        self.file.call(os.fsync)
        self.end, self.floor = offset, min(self.floor, offset)
        if self.head and offset <= self.head:
            self.head = self.floor = 0

    @property
    def kept_bytes(self) -> int:
        """How much of the stream is on disk."""
        return self.head + self.end - self.floor

    def kept_from(self, offset: int, last_bytes: int = 0) -> int:
        """Return the first offset from `offset` on that is kept, and within `last_bytes` of the end if given."""
        offset = max(offset, self.end - last_bytes) if last_bytes else offset
        return offset if offset < self.head else min(self.end, max(offset, self.floor))

    def read(self, offset: int, size: int) -> bytes:
        """Return at most `size` bytes from `offset` on, and none of the hole."""
        end = self.head if offset < self.head else self.end
        return self.file.call(os.pread, max(0, min(size, end - offset)), offset)

    def trim(self, before: int) -> None:
        """Free old output before `before` that exceeds the size limit, in steps of a quarter of the limit."""
        self._cut(before, self._keep // 4)

    def shrink(self, keep_bytes: int, before: int) -> int:
        """Lower the size limit, free the output before `before` that exceeds it, and return how much that was."""
        kept, self._keep = self.kept_bytes, min(self._keep, max(LEAST_KEPT, keep_bytes))
        self._cut(before, 1)
        return kept - self.kept_bytes

    def _cut(self, before: int, least_bytes: int) -> None:
        head = self._keep // 2 // _HEAD_STEP * _HEAD_STEP if self._keeps_head else 0
        head = min(head, self.head) if self.floor else head
        limit = max(self.floor, min(before, self.end - self._keep + head) & ~0xFFFF)
        if self.kept_bytes - (head + self.end - limit) < max(1, least_bytes):
            return
        with contextlib.suppress(Stalled):  # the hole may still come, and must not be read as output
            if self.file.call(libc.fallocate, _PUNCH_HOLE_KEEP_SIZE, ctypes.c_long(head), ctypes.c_long(limit - head)):
                return
        self.head, self.floor = head, limit

    def sync(self) -> None:
        """Flush the log to disk (call this in a thread); raises OSError if that may have failed."""
        self.file.sync()

    def close(self) -> None:
        """Close the file; it stays on disk."""
        self.file.close()


class SignalFile:
    """Stores pending signals as (sequence number, signal).  The number is 0 until the runner's count is known."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @bounded
    def load(self) -> list[tuple[int, int]]:
        """Return the signals saved by a previous engine, or none if the file is invalid."""
        try:
            words = [line.split() for line in self._path.read_text("ascii").splitlines()[:MOST_SIGNALS]]
            found = [(int(seq), int(signum)) for seq, signum in words]
        except OSError, ValueError:
            return []
        return [(seq, signum) for seq, signum in found if 0 <= seq < 1 << 62 and is_signal(signum)]

    @deferred
    def save(self, signals: Iterable[tuple[int, int]]) -> None:
        """Save the signals without a sync, since they need only survive an engine crash.  Raises OSError."""
        replace_file(self._path, "".join(f"{seq} {signum}\n" for seq, signum in signals).encode(), sync=False)
