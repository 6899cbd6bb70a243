"""Tells releases of omview apart.  Pure, and cheap to import.

Programs of different releases finish the work that they share, and begin none together.  So no feature asks how old the
other side is.  Two builds of one release, as in a clone before and after `git pull`, work together.
"""

from __future__ import annotations


def name_of(version: str) -> str:
    """Return a version without its build: "0.2.0" for "0.2.0+3fa9c1d2"."""
    return version.partition("+")[0]


def rank(version: str, proto: int = 0) -> tuple[tuple[int, ...], bool, int]:
    """Return a value that is equal for builds of one release, and smaller for an older one.

    "0.3.0.dev" comes before "0.3.0".  `version` may be any short text.
    """
    words = name_of(version).split(".")
    numbers = tuple(int(word) for word in words if word.isdecimal())
    return numbers, len(numbers) == len(words), proto
