"""Decides which check prevents a move, depending on who requested it.  Pure."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.preflight.table import UNKNOWN
from omcore.types import Check, Movable

STAYS = (Movable.NO, Movable.FIX, Movable.LOCKED, Movable.LOSS)
"""Jobs that balancing leaves where they are."""
ON_REQUEST = "cpu_lacks"
"""The code of a warning that prevents automatic moves but not manual ones."""
NO_WAY_BACK = "criu_one_way"
"""The code of the warning that the destination has a newer CRIU.  It prevents automatic moves too."""
TMP_COPIED = "tmp_copied"
"""The code of the warning that a part gets a copy of /tmp unasked.  It prevents automatic moves too."""
UNTRAPPED = "untrapped"
"""The code of the warning that a worker's calls cannot be trapped.  It prevents automatic moves too."""


def named_after_move(checks: Iterable[Check]) -> tuple[Check, ...]:
    """Return the warnings that a move repeats: its losses, a copy of /tmp, and that the job cannot return."""
    named = {check.text: check for check in checks if check.loss or check.code in (TMP_COPIED, NO_WAY_BACK)}
    return tuple(named.values())  # preflight and the check of the frozen job mostly find the same


def first_obstacle(checks: Iterable[Check], allow_unknown: bool = False, unasked: bool = False) -> Check | None:
    """Return the first check that prevents a move, or None.

    A user may accept a loss and, with `allow_unknown`, unknown resources.  An `unasked` move accepts neither.
    """
    checks = tuple(checks)
    waived = UNKNOWN if allow_unknown and not unasked else None
    fatal = next((check for check in checks if check.fatal and check.code != waived), None)
    asking = (check for check in checks if check.loss or check.code in (ON_REQUEST, NO_WAY_BACK, TMP_COPIED, UNTRAPPED))
    return fatal or (next(asking, None) if unasked else None)
