"""A regular file that takes a job's output, and is truncated when the job resumes from an earlier point.  Blocking."""

from __future__ import annotations

import os
import threading
from array import array

MOST_RUNS = 1 << 21
_STEP = 1 << 20


class OutputFile:
    """Tracks which of a job's streams wrote each byte at the end of a file, so that one can be rewound after `2>&1`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._end = -1  # file offset after our last write
        self._names: list[str] = []
        self._sizes = array("q")  # lengths of the contiguous ranges before `_end`; `_names` has their streams

    def write(self, name: str, fd: int, data: memoryview) -> int:
        """Write like `os.write`, and record that the bytes belong to the stream `name`."""
        with self._lock:
            count = os.write(fd, data)
            end = os.lseek(fd, 0, os.SEEK_CUR)
            if end - count != self._end:
                del self._names[:], self._sizes[:]
            self._end = end
            if self._names[-1:] == [name]:
                self._sizes[-1] += count
                return count
            if len(self._names) >= MOST_RUNS:
                del self._names[: MOST_RUNS // 2], self._sizes[: MOST_RUNS // 2]
            self._names.append(name)
            self._sizes.append(count)
            return count

    def cut(self, name: str, fd: int, count: int) -> bool:
        """Remove the last `count` bytes of one stream.  False, and nothing is done, if others have written since.

        Raises OSError if the file is left damaged.
        """
        with self._lock:
            first, start, left = len(self._names), self._end, count
            while left > 0 and first:
                first -= 1
                start -= self._sizes[first]
                left -= self._sizes[first] if self._names[first] == name else 0
            if left > 0 or not os.fstat(fd).st_size == os.lseek(fd, 0, os.SEEK_CUR) == self._end:
                return False
            stays, at = [], start + self._sizes[first]
            for other, size in zip(self._names[first + 1 :], self._sizes[first + 1 :], strict=True):
                if other != name:
                    stays.append((other, at, size))
                at += size
            try:
                os.ftruncate(fd, self._end)  # refused for a file that can only be appended to
                both = os.open(f"/proc/self/fd/{fd}", os.O_RDWR) if stays else os.dup(fd)
            except OSError:
                return False
            self._sizes[first] = -left
            del self._names[first + 1 :], self._sizes[first + 1 :]
            self._end = start - left
            try:
                for other, at, size in stays:
                    self._shift(both, at, at + size)
                    self._names.append(other)
                    self._sizes.append(size)
            finally:
                os.close(both)
            os.ftruncate(fd, self._end)
            os.lseek(fd, self._end, os.SEEK_SET)
            return True

    def _shift(self, fd: int, start: int, end: int) -> None:
        while start < end and (data := os.pread(fd, min(_STEP, end - start), start)):
            count = os.pwrite(fd, data, self._end)
            start, self._end = start + count, self._end + count
