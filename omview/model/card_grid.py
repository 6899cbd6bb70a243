"""How the cards of screen 1 share their room.  Pure."""

from __future__ import annotations

from functools import lru_cache

import msgspec

LEAST_WIDTH, LEAST_HEIGHT = 36, 7
NARROWEST = 24  # if all cards are in one row
HIGHEST = 36  # a taller graph adds nothing
_SHAPE = 4  # columns for each row of a well-shaped card


class CardGrid(msgspec.Struct, frozen=True):
    """The number of cards across and down, and the size of each."""

    columns: int
    lines: int
    width: int
    height: int

    @property
    def rows(self) -> int:
        """The height of all cards, with a blank row below each."""
        return self.lines * (self.height + 1)


def card_grid(count: int, width: int, height: int) -> CardGrid | None:
    """Return the grid with the largest well-shaped cards, or None if they do not fit."""
    grids = []
    for lines in range(1, min(count, (height + 1) // (LEAST_HEIGHT + 1)) + 1):
        columns = -(-count // lines)
        grid = CardGrid(columns, lines, (width - 2) // columns - 2, min(HIGHEST, (height + 1) // lines - 1))
        if grid.width >= (NARROWEST if lines == 1 else LEAST_WIDTH):
            grids.append(grid)
    return max(grids, key=lambda grid: min(grid.width, grid.height * _SHAPE), default=None)


@lru_cache(maxsize=4)  # each picture asks the same
def leaving_room(count: int, width: int, height: int, least: int) -> CardGrid | None:
    """Return a grid that leaves up to half of the height free, and at least `least` rows; None if none does."""
    most = max(least, height // 2 - max(0, count - 3))
    grids = (card_grid(count, width, height - free - 1) for free in range(most, least - 1, -1))
    return next(filter(None, grids), None)
