"""Passes that run out (`pass_days`), and when a keyholder signs them anew.  Pure; times are wall-clock seconds.

A keyholder renews the pass of every member that it hears of once half of it is over.  So a clock may be wrong by half a
life before it costs a living member anything; a member that nobody hears of for a whole life is out.  Whose
keyholders do not want passes to run out, too, renew those that are about to, for good: a setting that was switched off
on one node only shall lock nobody out.
"""

from __future__ import annotations

from collections.abc import Callable

from omcore.cluster.keys.roster import Roster
from omcore.types import NodeId

DAY_S = 24 * 3600
LAST_S = 6 * 3600
"""So soon before the end a keyholder without `pass_days` steps in: half of the shortest half-life."""


def due(roster: Roster, up: Callable[[NodeId], bool], now: float, first: bool) -> list[NodeId]:
    """Whose passes to sign anew now: those of members that are `up`.

    Of several living keyholders the `first` does it; the others only where it has not, a tenth of a life later.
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
    """When the pass of `node` ran out; 0: it did not."""
    entry = roster.entry(node)
    return entry.expires if entry and not entry.gone and entry.expires and entry.expires <= now else 0
