"""Decides which names of a large directory to borrow before they are used.  Pure.

Asking for one name costs as much as borrowing some more along with it.  So each name that is used earns a few others,
in home's order.  That suits any order of use, and a job that needs few files pays for few.
"""

from __future__ import annotations

import os
from collections import defaultdict, deque
from collections.abc import Container

from omcore.files.service import wire

_FREE_USES = 64  # a program's libraries, in a directory like /usr/lib
_EARNED = 8
_LEAST = 512  # are worth a request, for which home reads thousands of names


class NamesAhead:
    """One pass after another through a directory."""

    def __init__(self, most_unused: int) -> None:
        self.position = 0  # home's, of the next names to read
        self.is_busy = False
        self.unfetched = defaultdict[bytes, deque[bytes]](deque)  # by suffix: borrowed ahead, without their content
        self._most_unused = most_unused
        self._used = self._taken = 0
        self._read: deque[bytes] = deque()
        self._is_all_read = False

    def used(self) -> None:
        """Count a name that a job has looked up."""
        self._used += 1

    @property
    def is_due(self) -> bool:
        """Whether enough names have been earned."""
        return not self.is_busy and self._earned() >= _LEAST

    @property
    def needs_names(self) -> bool:
        """Whether `read` must come before `take`."""
        return not self._read

    def _earned(self) -> int:
        return min(_EARNED * (self._used - _FREE_USES), self._used + self._most_unused) - self._taken

    def read(self, entries: tuple[wire.Entry, ...]) -> None:
        """Take in the answer to a scan from `position`."""
        self._read.extend(entry.name for entry in entries if entry.name not in (b".", b".."))
        self._is_all_read = len(entries) < wire.MOST_NAMES
        self.position = 0 if self._is_all_read else entries[-1].position

    def take(self, known: Container[bytes]) -> tuple[bytes, ...]:
        """Return the names for one request."""
        count = min(self._earned(), wire.MOST_BORROWED, len(self._read))
        self._taken += count
        names = tuple(name for _ in range(count) if (name := self._read.popleft()) not in known)
        if self._is_all_read and not self._read:
            self.start_again()
        return names

    def borrowed(self, names: tuple[bytes, ...]) -> None:
        """Note that home has answered that request."""
        for name in names:
            self.unfetched[os.path.splitext(name)[1]].append(name)

    def start_again(self) -> None:
        """Let the next pass be earned from nothing."""
        self._used = self._taken = 0
