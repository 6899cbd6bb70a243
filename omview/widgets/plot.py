"""The large chart with axes, drawn by plotext.  Only this module imports it, and lazily: that takes 130 ms.

plotext has one shared figure.  It is cleared before each use, and used on the UI's thread only.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import plotext
from rich.text import Text
from textual.geometry import Region

from omview import format as fmt
from omview.paint import Paint
from omview.widgets.bars import nice_top
from omview.widgets.sheet import Sheet

_TOKENS = ("own", "guest", "mem", "move", "busy", "muted", "hot", "accent")


class Scale(msgspec.Struct, frozen=True):
    """The y-axis of a chart: title, unit, a factor for the values, and the minimum upper end."""

    title: str
    unit: str
    factor: float
    least: float
    mark: float | None = None  # value at which a horizontal line is drawn


class ChartSeries(msgspec.Struct, frozen=True):
    """A chart series: the values of one node or core, with a name and a colour token."""

    name: str
    values: tuple[float | None, ...]
    token: str


def token_of(index: int) -> str:
    """Return the colour of the n-th line.  Colours may repeat, as each line has its name at its end."""
    return _TOKENS[index % len(_TOKENS)]


def draw(
    sheet: Sheet,
    area: Region,
    lines: Sequence[ChartSeries],
    chosen: int,
    span_s: float,
    paint: Paint,
    scale: Scale,
    window_s: float,
) -> None:
    """Draw the lines with axes and names; the chosen one last, so that it lies on top."""
    names = max((fmt.cells(line.name) for line in lines), default=0) + 6
    width = area.width - names
    ordered = [line for index, line in enumerate(lines) if index != chosen] + [lines[chosen]]
    top = nice_top([value for line in lines for value in line.values], scale.least)
    figure = plotext.figure
    plotext.terminal.limit(False, False)
    faint = plotext.pixel(foreground=paint.rgb("faint"), background=paint.rgb("panel"))
    plotext.add_theme("om", canvas=paint.rgb("panel"), text=faint, sequence=[paint.rgb(line.token) for line in ordered])
    figure.clear()
    figure.theme("om")
    figure.plot_size(width, area.height)
    figure.axes(False, side="upper", axis="x")
    figure.axes(False, side="right", axis="y")
    if scale.mark is not None:
        figure.line(scale.mark, "h", pixel=faint, style="dotted")
    for line in ordered:
        points = [(index, value) for index, value in enumerate(line.values) if value is not None]
        if points:
            xs = [(index + 1 - len(line.values)) * span_s / 60 for index, _ in points]
            marker = "*" if paint.ascii_only else "hd"
            figure.draw(figure.signal(xs, [value for _, value in points], marker=marker).lines())
    figure.ruler("y", "left").lim(0, top)
    parts = next((parts for parts in (5, 4, 3) if f"{top / parts:.2e}"[:4] in {"1.00", "2.00", "5.00"}), 5)
    steps = [top * part / parts for part in range(parts + 1)]
    figure.ruler("y", "left").ticks(steps, [f"{step:.1f}" if top < 20 else f"{step:.0f}" for step in steps])
    minutes = round(window_s / 60)
    ticks = [-minutes * part / 5 for part in range(5, -1, -1)]
    figure.ruler("x", "lower").lim(-minutes, 0)
    figure.ruler("x", "lower").ticks(ticks, [*(f"{tick:g}" for tick in ticks[:-1]), "now"])
    _copy(sheet, area.x, area.y, str(figure.build()), ordered, paint)
    _names(sheet, area.x + width + 1, area.y, area.height - 2, lines, chosen, top)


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


def _names(sheet: Sheet, x: int, y: int, height: int, lines: Sequence[ChartSeries], chosen: int, top: float) -> None:
    """Draw each line's name at its end, moved apart if they would meet."""
    wanted = []
    for index, line in enumerate(lines):
        last = next((value for value in reversed(line.values) if value is not None), None)
        wanted.append((round((1 - (last or 0.0) / top) * (height - 1)), index, line, last))
    wanted.sort(key=lambda each: each[0])
    rows = [place for place, *_ in wanted]
    for index in range(1, len(rows)):
        rows[index] = max(rows[index], rows[index - 1] + 1)
    if rows and rows[-1] >= height:  # pushed out at the bottom: move the last ones up
        rows[-1] = height - 1
        for index in range(len(rows) - 2, -1, -1):
            rows[index] = min(rows[index], rows[index + 1] - 1)
    for row, (_, index, line, last) in zip(rows, wanted, strict=True):
        if row >= 0:
            end = sheet.put(x, y + row, line.name, line.token + (" b" if index == chosen else ""))
            sheet.put(end + 1, y + row, fmt.load(last), "text b" if index == chosen else "muted")
