"""Hours and days as the history screen shows them: spans, columns, values at a moment.  Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from omcore.types import PastEvent, PastView
from omview import format as fmt

HOUR_S = 3600.0
SPANS: tuple[tuple[str, float], ...] = (
    ("10m", 600.0),
    ("1h", HOUR_S),
    ("12h", 12 * HOUR_S),
    ("1d", 24 * HOUR_S),
    ("7d", 7 * 24 * HOUR_S),
    ("30d", 30 * 24 * HOUR_S),
)


class AxisLabel(msgspec.Struct, frozen=True):
    """A label on the time axis of the history chart."""

    column: int
    text: str


def moment(past: PastView, column: int) -> float:
    """Return the Unix time at the middle of a column of the history chart."""
    return past.start + (column + 0.5) * past.step_s


def column_of(past: PastView, at: float) -> int:
    """Return the history chart's column for the Unix time `at`; it may lie outside the chart."""
    return int((at - past.start) // past.step_s)


def marks(past: PastView, columns: int) -> list[AxisLabel]:
    """Return the times below the chart, about one per 20 columns, with the date if it spans more than two days."""
    long = columns * past.step_s > 48 * HOUR_S
    return [
        AxisLabel(column, fmt.day(moment(past, column)) if long else fmt.clock(moment(past, column), False))
        for column in range(0, max(1, columns - 6), 20)
    ]


def span_words(past: PastView, columns: int) -> str:
    """Return the start and end time of the history chart as text."""
    end = past.start + columns * past.step_s
    return f"{fmt.day(past.start)} {fmt.clock(past.start, False)} to {fmt.day(end)} {fmt.clock(end, False)}"


def step_words(past: PastView) -> str:
    """Return a caption that says how much time one chart column covers."""
    minutes = max(1, round(past.step_s / 60))
    step = f"{minutes} min" if minutes < 120 else f"{minutes / 60:.0f} h"
    return f"one column is {step}: its highest value"


def around(events: Iterable[PastEvent], at: float, count: int) -> list[PastEvent]:
    """Return the `count` events nearest to the time `at`, in chronological order."""
    near = sorted(dict.fromkeys(events), key=lambda event: abs(event.at - at))[:count]
    return sorted(near, key=lambda event: event.at)


def stretched(values: Sequence[float | None], cells: int) -> list[float | None]:
    """Repeat values to fill `cells` cells, which must be at least the number of values."""
    return [values[cell * len(values) // cells] for cell in range(cells)] if values else []


def span_for(age_s: float) -> int:
    """Return the index of the shortest span that reaches back `age_s` seconds."""
    return next((index for index, (_, span_s) in enumerate(SPANS) if age_s < span_s), len(SPANS) - 1)


def mean(values: Iterable[float | None]) -> float | None:
    """Return the mean of the known values."""
    known = [value for value in values if value is not None]
    return sum(known) / len(known) if known else None


def moves_per_column(past: PastView, columns: int) -> list[float | None]:
    """Return the number of successful moves in each chart column."""
    found: list[float | None] = [0.0] * columns
    for event in past.events:
        place = column_of(past, event.at)
        if event.kind == "moved" and 0 <= place < columns:
            found[place] = (found[place] or 0.0) + 1
    return found


def at(values: Sequence[float | None], column: int) -> float | None:
    """Return the value in a column; None if there is none."""
    return values[column] if 0 <= column < len(values) else None


def newest(past: PastView, columns: int) -> int:
    """Return the column for the present: the last one, or the previous one while the last has no data."""
    known = [any(at(one.loads, column) is not None for one in past.nodes) for column in (columns - 2, columns - 1)]
    return columns - 2 if known == [True, False] else columns - 1


def change(then: float | None, other: float | None, form: Callable[[float | None], str]) -> str:
    """Format the signed difference between two values, or return `=` if they format identically."""
    if then is None or other is None:
        return form(None)
    if form(then) == form(other):
        return "="
    return ("+" if other > then else "-") + form(abs(other - then))
