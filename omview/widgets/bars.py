"""Bars, trends and area charts.  Length and symbols carry the meaning, colour only adds to it."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache

from omview.widgets import dots
from omview.widgets.sheet import Sheet

_EIGHTHS = " ▁▂▃▄▅▆▇█"
_TOPS = (1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0)


def level(load: float | None) -> str:
    """Return the colour token for a load, after rounding: plain up to 1.0, busy up to 2.0, and hot above."""
    if load is None:
        return "muted"
    shown = round(load, 2)
    return "hot" if shown > 2.0 else "busy" if shown > 1.0 else "text"


def load_bar(
    sheet: Sheet, x: int, y: int, width: int, parts: tuple[float, float, float], scale: float, *, stale: bool = False
) -> None:
    """Draw a node's load as a bar of `own`, `guest` and `other` load, with a tick at 1.0.

    `scale` is the load at full width.
    """
    own, guest, other = parts
    total = own + guest + other
    step = scale / width
    tick = min(width - 1, round(1.0 / step))
    for cell in range(width):
        middle = (cell + 0.5) * step
        if cell == tick:
            passed = total > (cell + 1) * step
            sheet.put(x + cell, y, "┃" if passed else "│", "text b" if passed else "faint")
        elif middle > total and not (cell == 0 and total > 0.005):
            continue
        elif stale:
            sheet.put(x + cell, y, "░", "faint")
        elif middle <= own:
            sheet.put(x + cell, y, "━", "own")
        elif middle <= own + guest:
            sheet.put(x + cell, y, "╍", "guest")
        else:
            sheet.put(x + cell, y, "─", "sys")


def plain_bar(sheet: Sheet, x: int, y: int, width: int, load: float, scale: float) -> None:
    """Draw a load as a bar of one colour, for small places."""
    step = scale / width
    tick = min(width - 1, round(1.0 / step))
    spec = {"text": "calm"}.get(level(load), level(load))
    for cell in range(width):
        if cell == tick:
            passed = load > (cell + 1) * step
            sheet.put(x + cell, y, "┃" if passed else "│", "text b" if passed else "faint")
        elif (cell + 0.5) * step <= load or (cell == 0 and load > 0.005):
            sheet.put(x + cell, y, "━", spec)


def gain_bar(sheet: Sheet, x: int, y: int, width: int, now: float, with_it: float, scale: float) -> None:
    """Draw a load bar with a thin line for the current load, a heavy one for the job's, and a tick at 1.0."""
    step = scale / width
    tick = min(width - 1, round(1.0 / step))
    for cell in range(width):
        middle = (cell + 0.5) * step
        if cell == tick:
            passed = with_it > (cell + 1) * step
            sheet.put(x + cell, y, "┃" if passed else "│", "text b" if passed else "faint")
        elif middle <= now:
            sheet.put(x + cell, y, "─", "sys")
        elif middle <= with_it or (now < middle and middle - step < with_it and with_it - now > 0.01):
            sheet.put(x + cell, y, "━", "own")


def share_bar(sheet: Sheet, x: int, y: int, width: int, share: float, spec: str) -> None:
    """Draw a fraction from 0 to 1 as a bar in half cells. Any positive value gets at least half a cell."""
    halves = round(max(0.0, min(1.0, share)) * width * 2)
    halves = max(halves, 1 if share > 0 else 0)
    full, half = divmod(halves, 2)
    sheet.put(x, y, "━" * full + "╸" * half, spec)
    sheet.put(x + full + half, y, "─" * (width - full - half), "line")


def trend(values: Sequence[float | None], top: float) -> str:
    """Return a sparkline of `▁`…`▇`, with blanks for gaps."""
    return "".join(" " if value is None else _EIGHTHS[max(1, min(7, round(value / top * 7)))] for value in values)


LOAD_TOP = 2.0
"""The minimum upper end of a load chart. It puts 1.0, where threads start to wait, in the middle."""
PEAK_TOP = 3.0
"""Where graphs with a common scale cut peaks off, unless most nodes are busier than that."""
CUT_OFF = "▲"


def nice_top(values: Sequence[float | None], least: float) -> float:
    """Return the upper end of a scale: at least `least`, else the next round number above the values."""
    highest = max((value for value in values if value is not None), default=0.0)
    if highest <= least:
        return least
    power = 1.0
    while power * 10 <= highest:
        power *= 10
    while power > highest:
        power /= 10
    return next(factor * power for factor in _TOPS if factor * power >= highest)


def fit_top(top: float, height: int) -> float:
    """Return a y-axis maximum of at least `top` that puts 1.0 on a row boundary, if the chart is tall enough."""
    rows = int(height / top)
    return height / rows if rows >= 1 else top


def row_spec(row: int, height: int, top: float, colour: str) -> str:
    """Return the colour of one row of an area chart. Row 0 is at the bottom."""
    if colour != "load":
        return f"{colour}:{row + 1}/{height}"
    if top > 2 * height:  # the lowest row alone reaches beyond 2.0
        return "hotbar" if row else "calm"
    rows = max(1, round(height / top))
    band = min(2, row // rows)
    name = ("calm", "busybar", "hotbar")[band]
    of = rows if band < 2 else max(1, height - 2 * rows)
    return f"{name}:{row - band * rows + 1}/{of}"


def area(
    sheet: Sheet,
    x: int,
    y: int,
    height: int,
    values: Sequence[float | None],
    top: float,
    colour: str = "load",
    *,
    fine: bool = False,
    pending: int = 0,
) -> None:
    """Draw an area chart; `colour` "load" has bands and a dotted line at 1.0, any other is one token.

    None is a gap and stays empty; a long gap at the right end says `lost`.  With `fine` it is made of dots, and
    a cell shows two values.  The last `pending` cells may be empty because they are not recorded yet.
    """
    for row, (text, spec) in enumerate(_area_rows(tuple(values), height, top, colour, fine)):
        line = y + height - 1 - row
        sheet.signs(x, line, text, spec)
        if colour == "load" and top <= 2 * height and row == max(1, round(height / top)):
            for gap in re.finditer(" +", text):
                sheet.put(x + gap.start(), line, "┈" * len(gap[0]), "line" if fine else "faint")
    say_lost(sheet, x, y + height - 1, values[:: dots.ACROSS] if fine else values, pending)


@lru_cache(maxsize=64)  # a chart steps once in several seconds
def _area_rows(
    values: tuple[float | None, ...], height: int, top: float, colour: str, fine: bool
) -> list[tuple[str, str]]:
    blocks = ("".join(_cell(value, row, height, top) for value in values) for row in range(height))
    rows = dots.filled(values, height, top) if fine else blocks
    return [(text, row_spec(row, height, top, colour)) for row, text in enumerate(rows)]


def _cell(value: float | None, row: int, height: int, top: float) -> str:
    if value is None:
        return " "
    eighths = round(value / top * height * 8)
    if value > 0:
        eighths = max(1, eighths)
    return _EIGHTHS[max(0, min(8, eighths - row * 8))]


def say_lost(sheet: Sheet, x: int, y: int, values: Sequence[float | None], pending: int = 0) -> None:
    """Write `lost` into a long gap at the right end of a chart, which has a cell for each value."""
    gap = 0
    for value in reversed(values):
        if value is not None:
            break
        gap += 1
    if max(5, pending) < gap < len(values):
        sheet.put(x + len(values) - gap + 1, y, "lost", "bad")
