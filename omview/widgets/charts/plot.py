"""The charts with axes, drawn by plotext.  Import this module late: that takes 130 ms.

plotext has one shared figure.  It is cleared before each use, and used on the UI's thread only.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import msgspec
import plotext
from rich.text import Text
from textual.geometry import Region

from omview import format as fmt
from omview.paint import Paint
from omview.widgets.bars import nice_top
from omview.widgets.charts.lines import ChartSeries, MoveMark, draw_marks, draw_names
from omview.widgets.sheet import Sheet


class Scale(msgspec.Struct, frozen=True):
    """The y-axis of a chart: title, unit, a factor for the values, and the minimum upper end."""

    title: str
    unit: str
    factor: float
    least: float
    mark: float | None = None  # value at which a horizontal line is drawn


def draw(
    sheet: Sheet,
    area: Region,
    lines: Sequence[ChartSeries],
    chosen: int,
    span_s: float,
    paint: Paint,
    scale: Scale,
    window_s: float,
    marks: Sequence[MoveMark] = (),
) -> None:
    """Draw the lines with axes and names; the chosen one last, so that it lies on top."""
    names = max((fmt.cells(line.name) for line in lines), default=0) + 6
    width = area.width - names
    ordered = [line for index, line in enumerate(lines) if index != chosen] + [lines[chosen]]
    top = nice_top([value for line in lines for value in line.values], scale.least)
    faint = plotext.pixel(foreground=paint.rgb("faint"), background=paint.rgb("panel"))
    plotext.add_theme("om", canvas=paint.rgb("panel"), text=faint, sequence=[paint.rgb(line.token) for line in ordered])
    figure = _figure(width, area.height)
    figure.theme("om")
    if scale.mark is not None:
        figure.line(scale.mark, "h", pixel=faint, style="dotted")
    for line in ordered:
        points = [(index, value) for index, value in enumerate(line.values) if value is not None]
        if points:
            xs = [(index + 1 - len(line.values)) * span_s / 60 for index, _ in points]
            marker = "*" if paint.ascii_only else "braille"
            figure.draw(figure.signal(xs, [value for _, value in points], marker=marker).lines())
    figure.ruler("y", "left").lim(0, top)
    parts = next((parts for parts in (5, 4, 3) if f"{top / parts:.2e}"[:4] in {"1.00", "2.00", "5.00"}), 5)
    steps = [top * part / parts for part in range(parts + 1)]
    labels = [f"{step:.1f}" if top < 20 else f"{step:.0f}" for step in steps]
    figure.ruler("y", "left").ticks(steps, labels)
    minutes = round(window_s / 60)
    ticks = [-0.5 * part for part in range(2 * minutes, -1, -1)] if minutes < 4 else list(range(-minutes, 1))
    figure.ruler("x", "lower").lim(-minutes, 0)
    figure.ruler("x", "lower").ticks(ticks, [*(f"{tick:g}" for tick in ticks[:-1]), "now"])
    _copy(sheet, area.x, area.y, str(figure.build()), ordered, paint)
    left = max(map(len, labels)) + 1
    draw_marks(sheet, area.x + left, area.y, width - left, area.height - 2, marks)
    draw_names(sheet, x=area.x + width + 1, y=area.y, height=area.height - 2, lines=lines, chosen=chosen, top=top)


@lru_cache(maxsize=32)  # keys and new figures redraw a screen far more often than its charts change
def filled(
    values: tuple[float | None, ...],
    labels: tuple[tuple[float, str], ...],
    times: tuple[str, ...],
    *,
    width: int,
    height: int,
    base: bool,
) -> list[str]:
    """Return the rows of a filled chart, without colours.  The last of `labels` is its top; `base` is the x-axis."""
    figure, top = _figure(width, height), labels[-1][0]
    figure.axes(base, side="lower", axis="x")
    points = {index + 0.5: min(value, top) for index, value in enumerate(values) if value is not None}
    if points:
        figure.draw(figure.signal(list(points), list(points.values()), marker="braille").fillx())
    figure.ruler("y", "left").lim(0, top).alignment(lim="edge").ticks(*map(list, zip(*labels, strict=True)))
    places = [len(values) * index / (len(times) - 1) for index in range(len(times))]
    figure.ruler("x", "lower").lim(0, len(values)).alignment(lim="edge").ticks(places, list(times))
    return [row.ljust(width) for row in figure.build().string(colorless=True).splitlines()]


def _figure(width: int, height: int) -> Any:
    """Return plotext's figure, empty and with axes at the left and below."""
    plotext.terminal.limit(False, False)
    figure = plotext.figure
    figure.clear()
    figure.plot_size(width, height)
    figure.axes(False, side="upper", axis="x")
    figure.axes(False, side="right", axis="y")
    return figure


def _copy(sheet: Sheet, x: int, y: int, ansi: str, lines: Sequence[ChartSeries], paint: Paint) -> None:
    """Copy plotext's coloured text into cells, with colours turned back into tokens."""
    by_rgb = {paint.rgb(line.token): line.token for line in lines}
    for row, text in enumerate(Text.from_ansi(line) for line in ansi.splitlines()):
        specs = ["faint"] * len(text.plain)
        for span in text.spans:
            colour = getattr(span.style, "color", None)
            if colour is not None and colour.triplet is not None:
                token = by_rgb.get(tuple(colour.triplet), "faint")
                specs[span.start : span.end] = [token] * (span.end - span.start)
        for column, (sign, spec) in enumerate(zip(text.plain, specs, strict=True)):
            if sign != " ":
                sheet.put(x + column, y + row, sign, spec)
