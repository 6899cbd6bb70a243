"""Cores, swap, disks and temperature of one node."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from omcore.types import HardwareView, NodeView
from omview import format as fmt
from omview.model.cluster import Metric
from omview.widgets.bars import share_bar, trend
from omview.widgets.draw_context import DrawContext
from omview.widgets.node_facts import rate_ink
from omview.widgets.sheet import Ink, Sheet

WARM_C = 80.0
FULL = 90.0
"""The CPU percentage at which a core counts as saturated."""
WAITING = 20.0
"""The percentage of time spent waiting for a core at which the value is highlighted."""
TREND_CELLS = 33  # width of a metric with its name and sparkline
_COLOURS = {"mem": "mem", "in": "mem", "read": "mem", "out": "guest", "written": "guest"}
_AXIS = 7
METER_CELLS = 7  # minimum width of a core's number and meter
LINE_CELLS = 20  # minimum width of a core's number, sparkline and value; below it, cores are vertical bars


def core_rows(count: int, width: int, most: int) -> int:
    """Return the number of rows that the core histories need, up to `most` (which is at least 2)."""
    return min(most, -(-count // _beside(count, most))) if _as_lines(count, width, most) else most


def draw_past(sheet: Sheet, x: int, y: int, width: int, most: int, view: HardwareView) -> None:
    """Draw each core over the last minutes: a row with its value, or for many cores a column that runs down.

    The top row of such a column is now; each row below it is an older part.
    """
    count = len(view.cores)
    past = [step for step in view.past if len(step) == count]
    if _as_lines(count, width, most):
        beside = _beside(count, most)
        size = (width + 3) // beside
        for core, share in enumerate(view.cores):
            row, column = divmod(core, beside)
            _line(
                sheet,
                x=x + column * size,
                y=y + row,
                width=size - 3,
                core=core,
                share=share,
                past=[step[core] for step in past],
            )
        return
    sheet.right(x + _AXIS - 1, y, [("now", "faint")])
    _strip(sheet, x + _AXIS, y, width - _AXIS, view.cores)
    rows = most - 1
    for row in range(1, most):
        first = len(past) * (rows - row) // rows
        part = past[first : len(past) * (rows - row + 1) // rows]
        if part:
            sheet.right(x + _AXIS - 1, y + row, [(fmt.age((len(past) - first) * view.past_step_s), "faint")])
            shares = [sum(core) / len(part) for core in zip(*part, strict=True)]
            _strip(sheet, x + _AXIS, y + row, width - _AXIS, shares)


def _beside(count: int, most: int) -> int:
    """Return the number of cores per row: at least two, to match the charts below."""
    return max(2, -(-count // most))


def _as_lines(count: int, width: int, most: int) -> bool:
    return _beside(count, most) * LINE_CELLS <= width + 3


def _line(sheet: Sheet, x: int, y: int, width: int, core: int, share: float, past: Sequence[float]) -> None:
    meter = width // 3 if width >= LINE_CELLS else 0
    room = width - 8 - meter
    if meter:
        _meter(sheet, x + 4 + room, y, meter - 1, share)
    sheet.right(x + 2, y, [(str(core), "faint")])
    if len(past) > room:  # squeezed, not cut: the title names the whole span
        past = [max(past[at * len(past) // room : (at + 1) * len(past) // room]) for at in range(room)]
    sheet.put(x + 3 + room - len(past), y, trend(past, 100.0), "calm")
    sheet.right(x + width, y, [(fmt.percent(share), "text b" if share >= FULL else "text"), ("%", "faint")])


def _meter(sheet: Sheet, x: int, y: int, width: int, share: float) -> None:
    share_bar(sheet, x, y, width, share / 100, "busy" if share >= FULL else "calm")


def draw_meters(sheet: Sheet, x: int, y: int, width: int, cores: Sequence[float]) -> None:
    """Draw a meter for each core in one row; vertical bars if there are too many."""
    at = sheet.put(x, y, "cores  ", "muted")
    room = x + width - at
    size = (room + 1) // len(cores)
    if size < METER_CELLS:
        _strip(sheet, at, y, room, cores)
        return
    for core, share in enumerate(cores):
        start = sheet.put(at + core * size, y, f"{core} ", "faint")
        _meter(sheet, start, y, at + (core + 1) * size - 1 - start, share)


def summary(view: HardwareView) -> Ink:
    """Return load averages and swap, as far as the node reports them."""
    ink: Ink = []
    if view.load_averages:
        figures = " ".join(map(fmt.load, view.load_averages))
        ink += [("load average ", "muted"), (figures, "text"), (" (1, 5, 15 min)   ", "faint")]
    if (total := view.swap_total_bytes) is not None:
        used = fmt.size(view.swap_used_bytes)
        ink += [("swap ", "muted"), (f"{used} of {fmt.size(total)}" if total else "none", "text")]
    return ink


def _strip(sheet: Sheet, x: int, y: int, width: int, shares: Sequence[float], widest: int = 4) -> int:
    """Draw a vertical bar per core, or per group's busiest core if space is short. Return the next column."""
    together = -(-len(shares) // width)
    highest = [max(shares[at : at + together]) for at in range(0, len(shares), together)]
    size = min(widest, width // len(highest))
    return sheet.put(x, y, "".join(sign * size for sign in trend(highest, 100.0)), "calm")


class Figure(msgspec.Struct, frozen=True):
    """A hardware metric with its formatted value and the scale of its sparkline."""

    name: str
    metric: Metric
    value: Ink
    top: float  # upper end of the scale; 0: the highest value


def more(node: NodeView, view: HardwareView) -> list[Figure]:
    """Return the metrics without a chart of their own: waiting threads, swap, temperature."""
    found, wait = [], node.sample.wait_percent
    if wait is not None:
        value: Ink = [(fmt.percent(wait), "busy b" if wait >= WAITING else "text"), (" %", "faint")]
        found.append(Figure("wait", "wait", value, 100.0))
    if view.swap_total_bytes and view.swap_used_bytes is not None:
        value = _size(view.swap_used_bytes)
        found.append(Figure("swap", "swap", value, float(view.swap_total_bytes)))
    if view.temperature_c is not None:
        found.append(Figure("temp", "temp", [_warmth(view.temperature_c), (" °C", "faint")], 100.0))
    return found


def every(node: NodeView, view: HardwareView) -> list[Figure]:
    """Return all metrics that have a history, except load, for small windows. The last are dropped first."""
    sample = node.sample
    rates: list[tuple[str, Metric, float | None]] = [
        ("net ↓", "in", sample.net_in_bps),
        ("net ↑", "out", sample.net_out_bps),
        ("disk r", "read", view.disk_read_bps),
        ("disk w", "written", view.disk_written_bps),
    ]
    return [
        Figure("cpu", "cpu", [(fmt.percent(sample.cpu_percent), "text"), (" %", "faint")], 100.0),
        Figure("mem", "mem", _size(sample.mem_used_bytes), float(sample.mem_total_bytes)),
        *more(node, view),
        *(Figure(name, metric, rate_ink(value), 0.0) for name, metric, value in rates if value is not None),
    ]


def trends(
    sheet: Sheet, x: int, y: int, width: int, rows: int, figures: Sequence[Figure], node: NodeView, look: DrawContext
) -> int:
    """Draw each metric with its history in a line, several beside each other; return the number of rows."""
    if not figures:
        return 0
    beside = max(1, min((width + 3) // TREND_CELLS, len(figures)))
    size = (width + 3) // beside
    for index, one in enumerate(figures[: rows * beside]):
        row, column = divmod(index, beside)
        at, line = x + column * size, y + row
        chosen = look.pane == one.metric
        sheet.put(at, line, one.name, "accent b" if chosen else "muted")
        cells = size - 3 - 7 - 10
        values = look.columns(node, one.metric, cells).values
        top = one.top or max((value for value in values if value is not None), default=0.0) or 1.0
        sheet.put(at + 7, line, trend(values, top), _COLOURS.get(one.metric, "calm"))
        sheet.right(at + size - 3, line, one.value)
        sheet.hit(at, line, size - 3, 1, "chart", one.metric)
    return min(rows, -(-len(figures) // beside))


def draw_line(sheet: Sheet, x: int, y: int, width: int, view: HardwareView) -> None:
    """Draw cores, disk rates and temperature in one row, for when no charts fit. The last are dropped first."""
    end = x + width
    if view.cores:
        x = _strip(sheet, sheet.put(x, y, "cores ", "muted"), y, width // 3, view.cores, 1) + 2
    parts: list[Ink] = []
    if view.disk_read_bps is not None:
        read, written = rate_ink(view.disk_read_bps), rate_ink(view.disk_written_bps)
        parts.append([("disk r ", "muted"), *read, (" w ", "muted"), *written])
    if view.temperature_c is not None:
        parts.append([("temp ", "muted"), _warmth(view.temperature_c), (" °C", "faint")])
    sheet.fitting(x, y, end, parts, gap=2)


def _size(size_bytes: int) -> Ink:
    number, unit = fmt.size(size_bytes).split()
    return [(number, "text"), (f" {unit}", "faint")]


def _warmth(temperature_c: float) -> tuple[str, str]:
    return f"{temperature_c:.0f}", "busy b" if temperature_c >= WARM_C else "text"
