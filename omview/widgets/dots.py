"""Turns values into Braille characters, which have two dots across and four up.  Pure."""

from __future__ import annotations

from collections.abc import Sequence

BLANK = 0x2800
BITS = ((0x40, 0x04, 0x02, 0x01), (0x80, 0x20, 0x10, 0x08))
"""The left and the right dots of a character, from the bottom."""
ACROSS, UP = 2, 4
AS_ASCII = {BLANK + bits: " ...:::##"[bits.bit_count()] for bits in range(256)}
_FILLED = [[chr(BLANK + sum(BITS[0][:left] + BITS[1][:right])) for right in range(UP + 1)] for left in range(UP + 1)]
_FILLED[0][0] = " "


def filled(values: Sequence[float | None], height: int, top: float) -> list[str]:
    """Return the rows of an area chart, from the bottom.  Zero gets a dot, which tells it from a gap."""
    most = height * UP
    levels = [0 if value is None else max(1, min(most, round(value / top * most))) for value in values]
    pairs = list(zip(levels[::2], levels[1::2], strict=True))
    rows = []
    for below in range(0, max(levels, default=0), UP):
        inside = [0] * below + list(range(UP)) + [UP] * most  # by level: its dots in this row
        rows.append("".join([_FILLED[inside[left]][inside[right]] for left, right in pairs]))
    return rows + [" " * len(pairs)] * (height - len(rows))


def line(values: Sequence[float | None], height: int, top: float) -> dict[tuple[int, int], int]:
    """Return the dots of a line, by the column and the row (from the top) of their cell."""
    cells: dict[tuple[int, int], int] = {}
    most, before = height * UP - 1, None
    for x, value in enumerate(values):
        level = None if value is None else max(0, min(most, round(value / top * most)))
        if level is not None:
            low, high = sorted((level, level if before is None else before))
            for dot in range(low, high + 1):
                at = x // ACROSS, height - 1 - dot // UP
                cells[at] = cells.get(at, 0) | BITS[x % ACROSS][dot % UP]
        before = level
    return cells
