"""Decides which check prevents a move, depending on who requested it.  Pure."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.errors import LOSS
from omcore.preflight.table import UNKNOWN
from omcore.types import Check, Movable, replace
from omcore.types.losses import ANY_LOSS, Accepted, unaccepted

STAYS = (Movable.NO, Movable.FIX, Movable.LOCKED, Movable.LOSS)
"""Jobs that balancing leaves where they are."""
ON_REQUEST = "cpu_lacks"
"""The code of a warning that prevents automatic moves but not manual ones."""
NO_WAY_BACK = "criu_one_way"
"""The code of the warning that the destination has a newer CRIU.  It prevents automatic moves too."""
UNTRAPPED = "untrapped"
"""The code of the warning that a part's calls are not trapped.  It prevents automatic moves too."""
MAPPING_AWAY = "mapping_away"
"""The code of the warning that other programs may use a job's mapped file.  It prevents automatic moves too."""
TO_ACCEPT = "To accept that: omview migrate --yes"


def named_after_move(checks: Iterable[Check]) -> tuple[Check, ...]:
    """Return the warnings that a move repeats: its losses, and the risks that it leaves."""
    named = {
        check.text: check for check in checks if check.loss or check.code in (UNTRAPPED, NO_WAY_BACK, MAPPING_AWAY)
    }
    return tuple(named.values())  # preflight and the check of the frozen job mostly find the same


def first_obstacle(
    checks: Iterable[Check], allow_unknown: bool = False, unasked: bool = False, accept: Accepted = ANY_LOSS
) -> Check | None:
    """Return the first check that prevents a move, or None.

    A user may `accept` losses and, with `allow_unknown`, unknown resources.  An `unasked` move accepts neither.
    Without `accept`, the answer is whether the job can move at all.
    """
    checks = tuple(checks)
    waived = UNKNOWN if allow_unknown and not unasked else None
    if fatal := next((check for check in checks if check.fatal and check.code != waived), None):
        return fatal
    if unasked:
        asking = (ON_REQUEST, NO_WAY_BACK, UNTRAPPED, MAPPING_AWAY)
        return next((check for check in checks if check.loss or check.code in asking), None)
    for loss in sorted(unaccepted(checks, accept), key=lambda check: check.transient):
        return replace(loss, code=LOSS, hint=f"{loss.hint} {TO_ACCEPT}".strip())
    return None
