"""What the charts with several lines share: colours, names at the lines' ends, and the marks of moves."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from omcore.types import Step
from omview import format as fmt
from omview.model.cluster import node_name
from omview.widgets.draw_context import DrawContext
from omview.widgets.sheet import Ink, Sheet, ink_width

_TOKENS = ("own", "guest", "mem", "busy", "hot", "move", "muted", "accent")


class ChartSeries(msgspec.Struct, frozen=True):
    """A chart series: the values of one node or core, with a name and a colour token."""

    name: str
    values: tuple[float | None, ...]
    token: str


def token_of(index: int) -> str:
    """Return the colour of the n-th line.  Colours may repeat, as each line has its name at its end."""
    return _TOKENS[index % len(_TOKENS)]


def draw_names(
    sheet: Sheet,
    x: int,
    y: int,
    height: int,
    lines: Sequence[ChartSeries],
    chosen: int,
    top: float,
    latest: Sequence[float | None] = (),
) -> None:
    """Draw each line's name and `latest` or last value at its end, moved apart if they would meet."""
    wanted = []
    for index, line in enumerate(lines):
        last = next((value for value in reversed(line.values) if value is not None), None)
        last = latest[index] if latest else last
        wanted.append((round(max(0.0, 1 - (last or 0.0) / top) * (height - 1)), index, line, last))
    wanted = sorted(wanted, key=lambda each: (each[1] != chosen, each[0]))[:height]  # the highest, if not all fit
    wanted.sort(key=lambda each: -(each[3] or 0.0))
    rows = [place for place, *_ in wanted]
    for index in range(1, len(rows)):
        rows[index] = max(rows[index], rows[index - 1] + 1)
    if rows and rows[-1] >= height:  # pushed out at the bottom: move the last ones up
        rows[-1] = height - 1
        for index in range(len(rows) - 2, -1, -1):
            rows[index] = min(rows[index], rows[index + 1] - 1)
    for row, (_, index, line, last) in zip(rows, wanted, strict=True):
        end = sheet.put(x, y + row, line.name, line.token + (" b" if index == chosen else ""))
        sheet.put(end + 1, y + row, fmt.load(last), "text b" if index == chosen else "muted")


class MoveMark(msgspec.Struct, frozen=True):
    """A move on a time axis, in the colour of the node that the job went to."""

    share: float  # of the axis, from its left end
    job: str
    node: str
    token: str


def marks_of(look: DrawContext, end: float, window_s: float, tokens: Mapping[int, str]) -> tuple[MoveMark, ...]:
    """Return the successful moves from or to the nodes in `tokens`, newest first, for an axis that ends at `end`."""
    ends = ((move, began + (move.total_s or 0.0)) for move, began in look.moves() if move.step is Step.DONE)
    return tuple(
        MoveMark(
            min(1.0, 1 - (end - at) / window_s),
            fmt.cut_middle(move.name.partition("/")[0], 14),  # a part is called JOB/PID
            fmt.cut_middle(node_name(look.view, move.dest), 12),
            tokens.get(move.dest, "muted"),
        )
        for move, at in ends
        if at > end - window_s and tokens.keys() & {move.source, move.dest}
    )


def draw_marks(sheet: Sheet, x: int, y: int, width: int, height: int, marks: Sequence[MoveMark]) -> None:
    """Mark moves on the axis below a chart.  Each gets a label if there is a place where it hides nothing."""
    stems = []
    for mark in marks:
        at = x + min(width - 1, int(mark.share * width))
        sheet.put(at, y + height, "▴", mark.token)
        label: Ink = [(mark.job, "text"), (f" → {mark.node}", mark.token)]
        if not mark.job:  # all are of one job
            label = [(mark.node, mark.token)]
        elif len(marks) > height:
            label = [(mark.job, mark.token)]
        size = ink_width(label) + 1
        starts = [start for start in (at, at - size + 1) if x <= start <= x + width - size]
        for row, start in ((row, start) for start in starts for row in range(y, y + height)):
            if not "".join(sheet.chars[row][start - 1 : start + size + 1]).strip(" ┈"):
                sheet.ink(start, row, [("┌", mark.token), *label] if start == at else [*label, ("┐", mark.token)])
                stems += [(at, below) for below in range(row + 1, y + height)]
                break
    for at, row in stems:
        if sheet.chars[row][at] in (" ", "┈") and "→" not in sheet.chars[row][at - 1 : at + 2]:
            sheet.put(at, row, "│", "line")
