"""Decides when a keyholder renews expiring passes (`pass_days`).  Pure; times are wall-clock seconds.

A keyholder renews a responding member's pass after half its lifetime.  A clock can therefore be off by half a lifetime
without harm, while a member that is silent for a whole lifetime drops out.  A keyholder without `pass_days` makes
passes permanent shortly before they expire, so that disabling the setting on only one node locks nobody out.
"""

from __future__ import annotations

from collections.abc import Callable

from omcore.keys.roster import Roster
from omcore.types import NodeId

DAY_S = 24 * 3600
LAST_S = 6 * 3600
"""A keyholder without `pass_days` renews a pass this long before expiry: a quarter of the shortest lifetime."""


def due(roster: Roster, up: Callable[[NodeId], bool], now: float, first: bool) -> list[NodeId]:
    """Return the members that are `up` and whose passes are due for renewal.

    The `first` running keyholder renews them; the others step in a tenth of a lifetime later if it has not.
    """
    life = roster.life_s
    left_s = (life / 2 if first else life * 2 / 5) if life else LAST_S
    found = []
    for member in roster.members(now):
        entry = roster.entry(member.id)
        if entry is None or not up(member.id):
            continue
        ends = entry.expires - now if entry.expires else None
        if (ends is None and life and first) or (ends is not None and ends <= left_s):
            found.append(member.id)
    return found


def expired(roster: Roster, node: NodeId, now: float) -> int:
    """Return when the pass of `node` expired, or 0 if it has not."""
    entry = roster.entry(node)
    return entry.expires if entry and not entry.gone and entry.expires and entry.expires <= now else 0
