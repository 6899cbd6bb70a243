"""Which failed moves are tried again, and how.  Pure."""

from __future__ import annotations

from omcore.errors import AFTER_ROUNDS, IN_A_MOMENT, OTHER_FILES, MigrationError
from omcore.types import Files, Pace, replace

MOST_TRIES = 4
PAUSE_S = 0.15


def next_pace(error: MigrationError, files: Files, pace: Pace) -> Pace | None:
    """How to move after this failure; None: not at all."""
    if error.hint.endswith(IN_A_MOMENT):  # another node puts its name first
        return pace
    if error.code == OTHER_FILES and files == "ship":
        return pace  # files are shipped before the freeze, and it may have started another program since
    if error.code == AFTER_ROUNDS:
        return replace(pace, ahead=False)  # it ran on for long after the checks, and may have outgrown its room
    return None
