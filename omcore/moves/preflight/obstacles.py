"""Which check stops a move.  That depends on who asks for it.  Pure."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.moves.preflight.table import UNKNOWN
from omcore.types import Check, Movable

STAYS = (Movable.NO, Movable.FIX, Movable.LOCKED, Movable.LOSS)
"""Jobs that balancing leaves where they are."""
ON_REQUEST = "cpu_lacks"
"""The code of a note which only a person may pass over."""


def first_obstacle(checks: Iterable[Check], allow_unknown: bool = False, unasked: bool = False) -> Check | None:
    """The first reason against a move.

    A person may accept a loss, and with `allow_unknown` what the table does not know.  A move that is `unasked`
    accepts neither.
    """
    checks = tuple(checks)
    waived = UNKNOWN if allow_unknown and not unasked else None
    fatal = next((check for check in checks if check.fatal and check.code != waived), None)
    return fatal or next((check for check in checks if unasked and (check.loss or check.code == ON_REQUEST)), None)
