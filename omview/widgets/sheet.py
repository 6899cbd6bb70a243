"""A sheet of cells to draw on.  Screens fill it, and `Canvas` shows it.

Drawing is clipped at the edges, so nothing can overflow.  Comparing rows of two sheets is fast.
"""

from __future__ import annotations

from functools import lru_cache

import msgspec

from omview.format import cells, crop, cut, wrap
from omview.widgets.dots import AS_ASCII

Hit = tuple[str, object]
"""What a click on an area means: a kind such as "node" or "key", and its value."""

Ink = list[tuple[str, str]]
"""Styled text: a list of (text, style spec) pairs."""

_TWINS = (
    "•. ●* ◆@ ◇a ■# »> ·- ✓y …~ →> ↑^ ↓v ⌂H ▌> ▾v ▴^ ▲^ ▮# ▯o ░: ━= ╍+ ─- │| ┃| ╸= ┈. ×x "
    '▁_ ▂. ▃. ▄- ▅= ▆= ▇# █# ├| ┤| ┬- ›> ┊: ┌. ┐. └` ┘. ┏+ ┓+ ┗+ ┛+ ►> ◄< ▀^ “" ”" –- °o'
)
ASCII = str.maketrans({pair[0]: pair[1] for pair in _TWINS.split()}) | AS_ASCII


def ink_width(ink: Ink) -> int:
    """Return the number of terminal cells that a styled text takes."""
    return sum(cells(text) for text, _ in ink)


def to_ascii(text: str) -> str:
    """Replace our symbols by ASCII of the same width, and all other characters by `?`."""
    text = text.translate(ASCII)
    return text if text.isascii() else "".join(ch if ch.isascii() else "?" * cells(ch) for ch in text)


@lru_cache(maxsize=4096)
def _plain(text: str) -> tuple[str, int]:
    """Sanitise text so that all terminals agree on its width, in case the engine did not. Return text and width.

    A variation selector widens a sign on some terminals only, which would shift the row.
    """
    text = "".join(sign if sign.isprintable() else "?" for sign in text if not "\ufe00" <= sign <= "\ufe0f")
    return text, cells(text)


def _in_cells(text: str) -> list[str]:
    """Return one entry per cell: a wide character and an empty one, a combining mark together with its base."""
    found: list[str] = []
    for sign in text:
        width = cells(sign)
        if width == 0 and found:
            found[-1 if found[-1] else -2] += sign
        else:
            found += [sign, ""][:width]
    return found


class Area(msgspec.Struct, frozen=True):
    """A clickable rectangle on a sheet."""

    x: int
    y: int
    width: int
    height: int
    hit: Hit


class Sheet:
    """`width` x `height` cells, each with a character, a text style and a background (see `omview.paint`)."""

    __slots__ = ("areas", "chars", "grounds", "height", "specs", "width")

    def __init__(self, width: int, height: int, ground: str = "bg") -> None:
        self.width, self.height = width, height
        self.chars = [[" "] * width for _ in range(height)]
        self.specs = [["text"] * width for _ in range(height)]
        self.grounds = [[ground] * width for _ in range(height)]
        self.areas: list[Area] = []

    def put(self, x: int, y: int, text: str, spec: str = "text") -> int:
        """Write text at a cell; return the column after it."""
        text, count = (text, len(text)) if text.isascii() and text.isprintable() else _plain(text)
        end = x + count
        if x >= 0 and end <= self.width and 0 <= y < self.height and count == len(text):
            self.chars[y][x:end] = text
            self.specs[y][x:end] = [spec] * count
            return end
        if not 0 <= y < self.height or x >= self.width or end <= 0 or not text:
            return end
        if x < 0:
            text, x = text[-x:], 0
        text = crop(text, self.width - x)
        count = cells(text)
        self.chars[y][x : x + count] = text if count == len(text) else _in_cells(text)[:count]
        self.specs[y][x : x + count] = [spec] * count
        return end

    def signs(self, x: int, y: int, text: str, spec: str) -> None:
        """Write a row of a chart.  Its characters are our own, so the slow check and the cache of `put` are skipped."""
        if 0 <= x <= self.width - len(text) and 0 <= y < self.height:
            self.chars[y][x : x + len(text)] = text
            self.specs[y][x : x + len(text)] = [spec] * len(text)
        else:
            self.put(x, y, text, spec)

    def ink(self, x: int, y: int, ink: Ink) -> int:
        """Write several texts one after another; return the column after them."""
        for text, spec in ink:
            x = self.put(x, y, text, spec)
        return x

    def fitting(self, x: int, y: int, end: int, parts: list[Ink], gap: int = 3) -> None:
        """Write styled texts `gap` cells apart, stopping at the first that would pass column `end`."""
        for part in parts:
            if x + ink_width(part) > end:
                return
            x = self.ink(x, y, part) + gap

    def paragraph(self, x: int, y: int, text: str, width: int, limit: int, spec: str = "text") -> int:
        """Write text wrapped to at most `limit` lines of `width` cells; return the row below it."""
        for line in wrap(text, width, limit):
            self.put(x, y, line, spec)
            y += 1
        return y

    def right(self, end: int, y: int, ink: Ink) -> int:
        """Write so that the last cell is just before column `end`; return the first column used."""
        start = end - ink_width(ink)
        self.ink(start, y, ink)
        return start

    def fill(self, x: int, y: int, width: int, height: int, ground: str) -> None:
        """Give a rectangle another background; its text stays."""
        x0 = max(0, x)
        x1 = max(x0, min(self.width, x + width))
        for row in range(max(0, y), min(self.height, y + height)):
            self.grounds[row][x0:x1] = [ground] * (x1 - x0)

    def clear(self, x: int, y: int, width: int, height: int, ground: str) -> None:
        """Blank a rectangle."""
        self.fill(x, y, width, height, ground)
        for row in range(y, y + height):
            self.put(x, row, " " * width)

    def hit(self, x: int, y: int, width: int, height: int, kind: str, value: object = None) -> None:
        """Make a rectangle report (`kind`, `value`) when clicked.  Where rectangles overlap, the last one wins."""
        self.areas.append(Area(x, y, width, height, (kind, value)))

    def at(self, x: int, y: int, kind: str = "") -> Hit | None:
        """Return the (kind, value) of the topmost clickable area at a cell, optionally only of `kind`; None if none."""
        area = self._area(x, y, kind)
        return area.hit if area is not None else None

    def _area(self, x: int, y: int, kind: str = "") -> Area | None:
        for area in reversed(self.areas):
            if kind and area.hit[0] != kind:
                continue
            if area.x <= x < area.x + area.width and area.y <= y < area.y + area.height:
                return area
        return None

    def shown(self, x: int, y: int) -> str:
        """Return the visible text of the area at a cell."""
        area = self._area(x, y)
        return "".join(self.chars[y][max(0, area.x) : area.x + area.width]) if area is not None else ""

    def title(self, x: int, y: int, width: int, text: str, figures: Ink | None = None, spec: str = "text b") -> None:
        """Draw the heading of a section: name, a thin line, and figures at the right end."""
        start = self.put(x, y, cut(text, width), spec) + 1
        end = x + width
        ink = list(figures or ())
        while ink and ink_width(ink) > end - start - 2:
            ink.pop(0)  # the last figure is the one that matters most
        if ink:
            ink[0] = (ink[0][0].lstrip(", "), ink[0][1])
            end = self.right(x + width, y, ink) - 1
        self.put(start, y, "─" * (end - start), "line")

    def paste(self, other: Sheet, x: int, y: int) -> None:
        """Copy another sheet onto this one; it must fit."""
        for row in range(other.height):
            self.chars[y + row][x : x + other.width] = other.chars[row]
            self.specs[y + row][x : x + other.width] = other.specs[row]
            self.grounds[y + row][x : x + other.width] = other.grounds[row]
        for area in other.areas:
            self.hit(area.x + x, area.y + y, area.width, area.height, *area.hit)

    def text(self) -> str:
        """Return the characters only, for tests."""
        return "\n".join("".join(row).rstrip() for row in self.chars)
