"""Borrows the open files of other processes, and polls a single descriptor."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator

from omcore.capture import pod_processes
from omcore.capture.stored import FileRow


class Duplicate:
    """Context manager for a duplicate of a process's descriptor; gives -1 if that cannot be borrowed."""

    def __init__(self, pid: int, fd: int) -> None:
        self._ours = pod_processes.borrow(pid, fd)

    def __enter__(self) -> int:
        return self._ours

    def __exit__(self, *_: object) -> None:
        if self._ours >= 0:
            os.close(self._ours)


def open_as_owner(path: str) -> int:
    """Open a stopped process's file that its mode keeps us, its owner, from reading; raises OSError."""
    mode = stat.S_IMODE(os.stat(path).st_mode)
    os.chmod(path, mode | stat.S_IRUSR)
    try:
        return os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    finally:
        os.chmod(path, mode)


def borrow_each(places: Iterable[tuple[int, int]]) -> Iterator[tuple[tuple[int, int], int]]:
    """Yield each (PID, descriptor) with a duplicate of that descriptor, valid until the next iteration.

    Those that cannot be borrowed are skipped.
    """
    for place in places:
        with Duplicate(*place) as ours:
            if ours >= 0:
                yield place, ours


def borrow_rows[R: FileRow](rows: Iterable[R]) -> Iterator[tuple[R, int]]:
    """Do the same as `borrow_each` for the descriptor of each row."""
    for row in rows:
        for _, ours in borrow_each([(row.pid, row.fd)]):
            yield row, ours
