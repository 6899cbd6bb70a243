"""A file at a job's home that releases its descriptor while the ended job is only kept for `omview logs`."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable
from pathlib import Path

from omcore.common.file_server import bounded, deferred, stalled

_FLAGS = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW


class HeldFile:
    """A file that is created or reopened on demand.  Only `sync` may run in a thread.  Raises OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._fd = os.open(path, _FLAGS | os.O_CREAT, 0o600)
        self._closed = False
        self._syncs = 0
        self._lock = threading.Lock()

    @property
    def fd(self) -> int:
        """The descriptor; a released file is opened again."""
        with self._lock:
            return self._opened()

    @bounded
    def call[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Call a function whose first argument is the descriptor."""
        return function(self.fd, *arguments)

    def _opened(self) -> int:
        if self._closed:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        if self._fd < 0:
            self._fd = os.open(self.path, _FLAGS)
        return self._fd

    def sync(self) -> None:
        """Flush the written data to disk."""
        with self._lock:
            fd = self._opened()
            self._syncs += 1
        try:
            os.fdatasync(fd)
        finally:
            with self._lock:
                self._syncs -= 1
            if self._closed:
                self.release()

    def release(self) -> None:
        """Give up the descriptor until the next use, unless a sync needs it."""
        if self._fd >= 0 and not stalled():
            self._release()

    @deferred
    def _release(self) -> None:
        with self._lock:
            if self._fd >= 0 and not self._syncs:
                fd, self._fd = self._fd, -1
                os.close(fd)

    def close(self) -> None:
        """Close the file permanently."""
        self._closed = True
        self._release()
