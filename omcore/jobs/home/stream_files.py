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

_PUNCH_HOLE_KEEP_SIZE = 0x03


class LogFile:
    """One output stream on disk: file offset = stream offset; the oldest part is freed as a hole."""

    @bounded
    def __init__(self, path: Path, keep_bytes: int, floor: int = 0) -> None:
        """Open the log.  `floor` is the first offset kept here; a shorter file is extended.  Raises OSError."""
        self.file = HeldFile(path)
        self._keep = keep_bytes
        self.end = os.fstat(self.file.fd).st_size
        data_start = 0
        with contextlib.suppress(OSError):
            data_start = os.lseek(self.file.fd, 0, os.SEEK_DATA) if self.end else 0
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

    def read(self, offset: int, size: int) -> bytes:
        """Return at most `size` bytes from `offset` on."""
        return self.file.call(os.pread, max(0, min(size, self.end - offset)), offset)

    def trim(self, before: int) -> None:
        """Free old output before `before` that exceeds the size limit, in steps of a quarter of the limit."""
        limit = min(before, self.end - self._keep) & ~0xFFFF
        if limit - self.floor < self._keep // 4:
            return
        with contextlib.suppress(Stalled):  # the hole may still come, and must not be read as output
            if self.file.call(libc.fallocate, _PUNCH_HOLE_KEEP_SIZE, ctypes.c_long(0), ctypes.c_long(limit)):
                return
        self.floor = limit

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
        except (OSError, ValueError):
            return []
        return [(seq, signum) for seq, signum in found if 0 <= seq < 1 << 62 and is_signal(signum)]

    @deferred
    def save(self, signals: Iterable[tuple[int, int]]) -> None:
        """Save the signals without a sync, since they need only survive an engine crash.  Raises OSError."""
        replace_file(self._path, "".join(f"{seq} {signum}\n" for seq, signum in signals).encode(), sync=False)
