"""Scales timeouts for slow machines, such as a Raspberry Pi or an emulator.  Pure.

Timeouts are chosen for ordinary machines.  A busy slow one answers late, and must not be taken for dead.
"""

from __future__ import annotations

MOST = 20.0
"""The largest timeout factor; a user would not wait any longer."""


def patience(*speeds: float) -> float:
    """Return the timeout factor, from 1 to `MOST`, for the slowest of these speeds (1.0: a standard core)."""
    slowest = min(speeds, default=1.0)
    return min(MOST, max(1.0, 1.0 / slowest)) if slowest > 0 else MOST
