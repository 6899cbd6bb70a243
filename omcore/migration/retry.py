"""Which failed moves are tried again at once, and how.  Pure."""

from __future__ import annotations

from omcore.errors import AFTER_ROUNDS, OTHER_FILES
from omcore.types import Files, Pace, replace

MOST_TRIES = 3


def next_pace(code: str, files: Files, pace: Pace) -> Pace | None:
    """How to move after a failure with this code; None: not at all."""
    if code == OTHER_FILES and files == "ship":
        return pace  # files are shipped before the freeze, and it may have started another program since
    if code == AFTER_ROUNDS:
        return replace(pace, ahead=False)  # it ran on for long after the checks, and may have outgrown its room
    return None
