"""Recognises the idle children by which `omview run` and deputies learn whom a signal was for.  Pure."""

from __future__ import annotations

import re
from collections.abc import Callable

WITNESS = "omview-witness"
_FRONT_END = re.compile(
    rb"(?:[^\0]*python[\d.]*\0(?:-\w\0)*)?(?:[^\0]*/|from )?omview\b.*\0(?:run|attach)\0", re.DOTALL
)


def is_witness(name: str, words_of_parent: Callable[[], bytes]) -> bool:
    """Return whether a process with this name is such a child.  That of `omview run` is a plain `cat`."""
    return name == WITNESS or (name == "cat" and _FRONT_END.match(words_of_parent()) is not None)
