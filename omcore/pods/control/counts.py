"""Turns a shim's count (`omcore/shim/lifecycle/use.py`) into a reading.  The shim may be another user's."""

from __future__ import annotations

import msgspec

from omcore.shim.answers import UseCount
from omcore.types.use import MOST_BYTES, MOST_CPU_S, Reading


def reading_of(count: UseCount | None, living_s: float = 0.0) -> Reading | None:
    """Return the reading, or None if there is no count.  `living_s`: the CPU time of the job's processes."""
    if count is None:
        return None
    numbers = msgspec.structs.astuple(count)
    copy, task, began, settled, peak = (max(-MOST_BYTES, min(one, MOST_BYTES)) for one in numbers)
    began_s = max(0.0, began / 1e6)
    return Reading(copy, task, began_s, min(max(began_s, settled / 1e6 + living_s), MOST_CPU_S), max(0, peak))
