"""Job names, which need no quoting in any shell and cannot be mistaken for options."""

from __future__ import annotations

import os

from omcore.common.text import clean
from omcore.errors import UsageError

LONGEST = 64
_SIGNS = frozenset("._-+@:")


def checked_name(name: str) -> str:
    """Validate a job name chosen by the user; raises UsageError."""
    if not name or len(name) > LONGEST or not name[0].isalnum() or not all(map(_fits, name)):
        raise UsageError(
            f"{clean(name, 40)!r} is not a valid job name.",
            f"Use up to {LONGEST} letters, digits or . _ - + @ : and begin with a letter or digit.",
        )
    return name


def name_of(program: str) -> str:
    """Derive a default job name from the program's name, replacing invalid characters."""
    kept = "".join(char if _fits(char) else "-" for char in os.path.basename(program))
    while kept and not kept[0].isalnum():
        kept = kept[1:]
    return kept[:LONGEST].rstrip("-") or "job"


def _fits(char: str) -> bool:
    return char in _SIGNS or (char.isalnum() and char.isprintable())
