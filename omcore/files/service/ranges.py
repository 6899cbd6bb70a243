"""The ranges of a file that one owner has locked.  Pure."""

from __future__ import annotations

import fcntl

Range = tuple[int, int, int]
"""The kind, the first and the last byte."""


def with_range(ranges: list[Range], kind: int, start: int, end: int) -> list[Range]:
    """Return an owner's locks after it has locked or unlocked a range.  Neighbours merge, as in the kernel."""
    for old, first, last in ranges:
        if old == kind and first <= end + 1 and start <= last + 1:
            start, end = min(start, first), max(end, last)
    left = [(old, first, min(last, start - 1)) for old, first, last in ranges if first < start]
    right = [(old, max(first, end + 1), last) for old, first, last in ranges if last > end]
    return [*left, *([] if kind == fcntl.F_UNLCK else [(kind, start, end)]), *right]
