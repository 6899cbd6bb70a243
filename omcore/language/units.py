"""Parses the durations and sizes that users type.  Pure.

Case does not matter, and a space may precede the unit.  Each caller checks its own range and words its own error.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

SECONDS = {"": 1, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}
BYTES = {f"{letter}{tail}".strip(): 1 << 10 * power for power, letter in enumerate(" kmgt") for tail in ("", "b", "ib")}
_QUANTITY = re.compile(r"(\d{1,15}(?:\.\d+)?)\s*([a-z%]*)")


def parse(text: str, units: Mapping[str, int]) -> float | None:
    """Return the value of a number with one of these units, such as "1.5h" or "2GiB"; None for any other text."""
    found = _QUANTITY.fullmatch(text.strip().lower())
    return float(found[1]) * units[found[2]] if found and found[2] in units else None
