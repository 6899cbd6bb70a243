"""A filled chart with axes, for screen 2 and the graph of a job."""

from __future__ import annotations

from typing import NamedTuple

from textual.geometry import Region

from omview.widgets.bars import row_spec, say_lost
from omview.widgets.dots import ACROSS
from omview.widgets.sheet import Sheet
lazy from omview.widgets.charts.plot import filled  # plotext: 130 ms to import

LEFT = 5
"""Cells left of the first value: a label and the axis."""
_WITH_LINE = 9  # rows from which the time axis gets a line above its labels


class Axes(NamedTuple):
    """The labels of a chart."""

    values: tuple[tuple[float, str], ...]  # from 0 to the top, with at most four characters each
    times: tuple[str, ...] = ()  # evenly from the left end to the right; none for a chart without a time axis


def rows_of(height: int) -> int:
    """Return how many rows show values in a chart of this height that has a time axis."""
    return height - 1 - (height >= _WITH_LINE)


def area_chart(sheet: Sheet, area: Region, values: tuple[float | None, ...], axes: Axes, colour: str) -> int:
    """Draw two values in each cell right of `LEFT`, and return the number of their rows.  None is a gap.

    `colour` is a token, or "load" for the bands of a load.
    """
    rows = rows_of(area.height) if axes.times else area.height
    top = axes.values[-1][0]
    labels = tuple((value, label.rjust(LEFT - 1)) for value, label in axes.values)
    lines = filled(values, labels, axes.times, width=area.width, height=area.height, base=area.height - rows > 1)
    for row, line in enumerate(lines):
        sheet.signs(area.x, area.y + row, line[: LEFT - 1], "faint")
        sheet.signs(area.x + LEFT - 1, area.y + row, line[LEFT - 1], "line")
        below = "faint" if row == area.height - 1 else "line"
        spec = row_spec(rows - 1 - row, rows, top, colour) if row < rows else below
        sheet.signs(area.x + LEFT, area.y + row, line[LEFT:], spec)
    say_lost(sheet, area.x + LEFT, area.y + rows - 1, values[::ACROSS])
    return rows
