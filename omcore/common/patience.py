"""How much longer than usual to wait for machines that are slow: a Raspberry Pi, an emulated one.  Pure.

Limits in seconds are made for ordinary machines.  A slow one that is busy answers late, and is neither silent nor gone.
"""

from __future__ import annotations

MOST = 20.0
"""Beyond this a person would not wait either."""


def patience(*speeds: float) -> float:
    """Times as long as on ordinary machines, from 1 to `MOST`, by the slowest of these (1.0: a standard core)."""
    slowest = min(speeds, default=1.0)
    return min(MOST, max(1.0, 1.0 / slowest)) if slowest > 0 else MOST
