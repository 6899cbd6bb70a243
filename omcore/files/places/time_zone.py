"""Reads this machine's time zone.  A job has its home's on every node: see `omcore/shim/home_zone.py`."""

from __future__ import annotations

import os
import re

from omcore.types.moves import LONGEST_ZONE, ZONE_NAME, TimeZone

LOCAL_TIME = "/etc/localtime"
_END_OF_UTC = b"\nUTC0\n"  # tzfile(5): the last line has the rule for all later times


def local_zone() -> TimeZone:
    """Return the zone that programs have here without TZ.  Blocks."""
    try:
        with open(LOCAL_TIME, "rb") as file:
            rules = file.read(LONGEST_ZONE)
    except OSError:
        return TimeZone()
    target = os.readlink(LOCAL_TIME) if os.path.islink(LOCAL_TIME) else ""
    name = target.partition("zoneinfo/")[2]
    return TimeZone(name if re.match(ZONE_NAME, name) else "", rules)


def is_local(zone: TimeZone) -> bool:
    """Return whether this machine has that zone.  UTC has many names, and needs no file.  Blocks."""
    ours = local_zone()
    return ours == zone or (_is_utc(ours) and _is_utc(zone))


def _is_utc(zone: TimeZone) -> bool:
    return not zone.rules or zone.rules.endswith(_END_OF_UTC)
