"""Checks the numbers that a simulation is given."""

from __future__ import annotations

import sys

from omcore.errors import UsageError


def within(flag: str, value: float, low: float, high: float) -> None:
    """Raise `UsageError` for a value outside this range, and for NaN."""
    if not low <= value <= high:
        given = "" if isinstance(value, int) and abs(value) > sys.float_info.max else f", not {value:g}"
        raise UsageError(f"{flag} must be from {low:g} to {high:g}{given}.")
