"""Recognises processes that are not the user's work: shells, tmux and screen, and omview's witnesses.  Pure."""

from __future__ import annotations

import re
from collections.abc import Callable

SHELLS = frozenset(("sh", "ash", "dash", "bash", "zsh", "ksh", "mksh", "csh", "tcsh", "fish"))
MULTIPLEXERS = {"tmux: server": "tmux", "tmux: client": "tmux", "tmux": "tmux", "screen": "screen", "SCREEN": "screen"}
WITNESS = "omview-witness"
_FRONT_END = re.compile(
    rb"(?:[^\0]*python[\d.]*\0(?:-\w\0)*)?(?:[^\0]*/|from )?omview\b.*\0(?:run|attach)\0", re.DOTALL
)


def is_witness(name: str, words_of_parent: Callable[[], bytes]) -> bool:
    """Return whether a process with this name only waits for its parent's signals.  That of `omview run` is `cat`."""
    return name == WITNESS or (name == "cat" and _FRONT_END.match(words_of_parent()) is not None)
