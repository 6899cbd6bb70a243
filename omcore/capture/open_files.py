"""Borrows the open files of other processes, and polls a single descriptor."""

from __future__ import annotations

import os

from omcore.capture import processes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence


class Duplicate:
    """Context manager for a duplicate of a process's descriptor; gives -1 if that cannot be borrowed."""

    def __init__(self, pid: int, fd: int) -> None:
        self._ours = processes.borrow(pid, fd)

    def __enter__(self) -> int:
        return self._ours

    def __exit__(self, *_: object) -> None:
        if self._ours >= 0:
            os.close(self._ours)


def borrow_each(rows: Iterable[Sequence[int]]) -> Iterator[tuple[Sequence[int], int]]:
    """Yield each row (PID, descriptor, ...) with a duplicate of that descriptor, valid until the next iteration.

    Rows whose descriptor cannot be borrowed are skipped.
    """
    for row in rows:
        pid, fd, *_ = row
        with Duplicate(pid, fd) as ours:
            if ours >= 0:
                yield row, ours
