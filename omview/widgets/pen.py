"""Turns the cells of a sheet into few bytes for a terminal: only the differences between styles are sent."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import groupby
from math import dist

from rich.color import Color, ColorSystem
from rich.style import Style

from omview.paint import Paint
from omview.widgets.sheet import Sheet, to_ascii

Span = tuple[int, int, int]
"""A run of cells as (row, start column, end column). The end is exclusive."""


def runs(sheet: Sheet, paint: Paint, span: Span) -> Iterator[tuple[str, Style]]:
    """Yield the cells of a span as texts of equal style."""
    y, x, stop = span
    row = sheet.chars[y]
    for look, run in groupby(zip(sheet.specs[y][x:stop], sheet.grounds[y][x:stop], strict=True)):
        end = x + len(list(run))
        text = "".join(row[x:end])
        yield to_ascii(text) if paint.ascii_only else text, paint(*look)
        x = end


def written(sheet: Sheet, paint: Paint, spans: Iterable[Span], colours: str | None) -> str:
    """Return the terminal output that draws these spans of a full-screen sheet."""
    pen = Pen(colours)
    for y, start, stop in spans:
        pen.jump(start, y)
        for text, style in runs(sheet, paint, (y, start, stop)):
            pen.write(text, style)
    return pen.end()


@lru_cache(maxsize=8192)
def change(before: Style | None, after: Style, system: ColorSystem) -> str:
    """Return the shortest escape sequence from one style to another. None is the terminal's default style."""
    was = {name for name, _, _ in _FLAGS if before and getattr(before, name)}
    codes = [off for name, _, off in _FLAGS if name in was and not getattr(after, name)]
    # Flags go on afterwards, because code 22 ends both bold and dim.
    codes += [on for name, on, off in _FLAGS if getattr(after, name) and (name not in was or off in codes)]
    for foreground in (True, False):
        old = (before.color if foreground else before.bgcolor) if before else None
        new = after.color if foreground else after.bgcolor
        if new == old:
            continue
        if new is None:
            codes.append("39" if foreground else "49")
        else:
            codes.extend(reduced(new, system).get_ansi_codes(foreground))
    return f"\x1b[{';'.join(codes)}m" if codes else ""


def reduced(colour: Color, system: ColorSystem) -> Color:
    """Return the nearest colour that a terminal has.  Of 256, Rich would miss light greys and tint dark ones."""
    if system is not ColorSystem.EIGHT_BIT or (wanted := colour.triplet) is None:
        return colour.downgrade(system)
    red, green, blue = (round(part / 95 if part < 95 else 1 + (part - 95) / 40) for part in wanted)
    grey = max(0, min(23, round((sum(wanted) / 3 - 8) / 10)))
    near = Color.from_ansi(16 + 36 * red + 6 * green + blue), Color.from_ansi(232 + grey)
    return min(near, key=lambda one: dist(one.get_truecolor(), wanted))


_FLAGS = (
    ("dim", "2", "22"),
    ("bold", "1", "22"),
    ("italic", "3", "23"),
    ("underline", "4", "24"),
    ("reverse", "7", "27"),
)


class Pen:
    """Builds terminal output, emitting escape sequences only for changes of style."""

    def __init__(self, colours: str | None) -> None:
        """Start with empty output. `colours` is Rich's name for the terminal's colour system."""
        names = {"standard": ColorSystem.STANDARD, "256": ColorSystem.EIGHT_BIT, "truecolor": ColorSystem.TRUECOLOR}
        self._system = names.get(colours or "", ColorSystem.TRUECOLOR)
        self._style: Style | None = None
        self.out: list[str] = []

    def jump(self, x: int, y: int) -> None:
        """Move the cursor to a cell."""
        self.out.append(f"\x1b[{y + 1};{x + 1}H")

    def write(self, text: str, style: Style) -> None:
        """Add a text at the cursor."""
        last = self._style
        # Spaces show only their background.
        if style is not last and not (last is not None and text.isspace() and _same_ground(last, style)):
            self.out.append(change(last, style, self._system))
            self._style = style
        self.out.append(text)

    def end(self) -> str:
        """Return the collected output, followed by a style reset."""
        return "".join(self.out) + "\x1b[0m"


@lru_cache(maxsize=8192)
def _same_ground(one: Style, other: Style) -> bool:
    lines = one.reverse or other.reverse or one.underline or other.underline
    return not lines and one.bgcolor == other.bgcolor
