"""A copy of the job's output, from which each allocation restores the output files.  Blocking.

At a requeue Slurm empties the output files.  With --open-mode=append they instead keep Slurm's messages and what the
job printed after its last save.  Each record of the copy is a `_HEAD` followed by the data.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import struct
import threading
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import NamedTuple

from omview.terminal.delivery import Deliveries, Delivery

OUT, ERR, OURS = range(3)
_HEAD = struct.Struct(">BIq")  # stream, length, position in the output file
_OF_SLURM = re.compile(rb"(?:[^\n]*(?:slurmstepd|\*\*\* (?:JOB|STEP) )[^\n]*\n)*")
_MOST_GAP = 1 << 14


class TranscriptEntry(NamedTuple):
    """One write of the job's output, as stored in the transcript."""

    stream: int
    at: int
    data: bytes
    kept: bytes  # the part from before the save


def _records(path: Path, cut: tuple[int, ...]) -> Iterator[TranscriptEntry]:
    left = [cut[OUT], cut[ERR], 1 << 62]
    with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
        while len(head := file.read(_HEAD.size)) == _HEAD.size:
            stream, length, at = _HEAD.unpack(head)
            if stream > OURS or not 0 < length < 1 << 24 or len(data := file.read(length)) < length:
                return  # a node that died has left half a record
            yield TranscriptEntry(stream, at, data, data[: max(0, left[stream])])
            left[stream] -= length


class Transcript(Deliveries):
    """Writes a batch job's stdout and stderr, and records them in a file for the next allocation.  Raises OSError."""

    def __init__(self, path: Path, fds: tuple[int, int] = (1, 2)) -> None:
        super().__init__()
        self._path = path
        self._fds = (*fds, fds[1])
        self._lock = threading.Lock()
        self._fd = -1
        self._failure: OSError | None = None
        self.written = [0, 0, 0]

    def restore(self, cut: tuple[int, ...]) -> bool:
        """Roll stdout and stderr back to the offsets `cut`. False if other writers forced later lines to stay."""
        together = os.path.sameopenfile(self._fds[OUT], self._fds[ERR])
        groups = [(OUT, ERR, OURS)] if together else [(OUT,), (ERR, OURS)]
        staying = [stream for group in groups if not self._clear(group, cut) for stream in group]
        new, exact = self._path.with_suffix(".new"), True
        self._fd = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        for record in _records(self._path, cut):
            if record.stream in staying:
                exact = exact and record.kept == record.data
                self._note(record.stream, record.at, record.kept)
            else:
                self.write(record.stream, record.kept)
        self.sync()
        new.replace(self._path)
        return exact

    def _clear(self, streams: Collection[int], cut: tuple[int, ...]) -> bool:
        """Truncate the job's output off its file, unless others than Slurm wrote there too. False if it stays."""
        fd, start, end, whole, alone = self._fds[min(streams)], -1, -1, True, True
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            return True
        with open(f"/proc/self/fd/{fd}", "rb", buffering=0) as file:

            def of_slurm(first: int, last: int) -> bool:
                gap = os.pread(file.fileno(), last - first, first) if 0 <= last - first <= _MOST_GAP else b"?"
                return bool(_OF_SLURM.fullmatch(gap))

            for record in (one for one in _records(self._path, cut) if one.stream in streams):
                if record.at < 0 or os.pread(file.fileno(), len(record.data), record.at) != record.data:
                    whole = not record.kept
                    break
                alone = alone and (start < 0 or of_slurm(end, record.at))
                start, end = record.at if start < 0 else start, record.at + len(record.data)
            if start < 0:
                return True
            if not (alone and of_slurm(end, os.fstat(fd).st_size)):
                return not whole
        os.ftruncate(fd, start)
        os.lseek(fd, start, os.SEEK_SET)
        return True

    def write(self, stream: int, data: bytes) -> None:
        """Write to the stream's descriptor, and to the transcript."""
        fd, at = self._fds[stream], -1
        with self._lock:
            Delivery("", fd, None, None).write(0, data)
            with contextlib.suppress(OSError):  # a pipe
                at = os.lseek(fd, 0, os.SEEK_CUR) - len(data)
            self._note(stream, at, data)

    def _note(self, stream: int, at: int, data: bytes) -> None:
        try:
            if data and self._fd >= 0 and self._failure is None:
                Delivery("", self._fd, None, None).write(0, _HEAD.pack(stream, len(data), at) + data)
        except OSError as error:  # the job runs on, but no later save would have its output
            self._failure = error
        self.written[stream] += len(data)

    def sync(self) -> None:
        """Flush the transcript to disk."""
        if self._failure:
            raise self._failure
        os.fsync(self._fd)

    def close(self) -> None:
        """Close the transcript; on NFS its directory cannot be removed until then."""
        with self._lock:
            fd, self._fd = self._fd, -1
            if fd >= 0:
                os.close(fd)

    def open(self, name: str, fd: int) -> Delivery:
        """Return a writer for the output stream `name` that also records the bytes in the transcript."""
        return _Copied(self, {"out": OUT, "err": ERR}.get(name, OURS))


class _Copied(Delivery):
    def __init__(self, transcript: Transcript, stream: int) -> None:
        super().__init__("", -1, None, None)
        self._transcript, self._stream = transcript, stream

    def write(self, offset: int, data: bytes) -> None:
        self._transcript.write(self._stream, data)
