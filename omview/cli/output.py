"""Prints tables and JSON. Tables are laid out here rather than by a library, to keep listings fast."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Sequence
from functools import cache, partial
from typing import Literal

import click
import msgspec

from omcore.common.text import clean
from omview.format import cells, cut_middle, wrap
from omview.json_text import Json, json_text

GAP = "  "
NARROWEST = 12  # minimum width of a truncated column, in cells
STYLES = {"": "", "bold": "1", "faint": "2", "bad": "31", "busy": "33", "good": "32"}

as_json = click.option("--json", "as_json", is_flag=True, help="Print JSON (fields: omview help json).")


class Column(msgspec.Struct, frozen=True):
    """A table column. When space is short, the column with the highest `keep` is dropped first; 0 is never dropped."""

    head: str
    align: Literal["left", "right"] = "left"
    keep: int = 0
    cut: bool = False  # truncate in the middle if the line is too long
    wrap: bool = False  # wrap within the column if the line is too long
    least: int = 0  # minimum width when truncated


class Cell(msgspec.Struct, frozen=True):
    """A text with a style.  Only colour terminals show the style, so it must not carry the meaning."""

    text: str
    style: str = ""


def print_json(value: Json) -> None:
    """Print one JSON value, in ASCII so that no byte can control a terminal."""
    sys.stdout.write(json_text(value, indent=2))


def print_line(value: Json) -> None:
    """Print one JSON value on a line, at once, for streams."""
    sys.stdout.write(json_text(value))
    sys.stdout.flush()


def print_table(columns: Sequence[Column], rows: Sequence[Sequence[Cell | str]]) -> None:
    """Print a table. It is fitted to the width of a terminal; other output is not truncated."""
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    for line in table_lines(columns, rows, width, wants_colour()):
        sys.stdout.write(line + "\n")


def table_lines(
    columns: Sequence[Column], rows: Sequence[Sequence[Cell | str]], width: int | None, colour: bool
) -> list[str]:
    """Return the lines of a table no wider than `width` cells; None means no limit."""
    cleaned = cache(_cleaned)  # most cells of a long table repeat
    lines = [[Cell(column.head, "faint") for column in columns], *(list(map(cleaned, row)) for row in rows)]
    widths = [max(map(cells, {line[at].text for line in lines})) for at in range(len(columns))]
    shown = _fit(columns, widths, width)
    if any(column.wrap for column in columns):
        lines = [line for row in lines for line in _wrapped(row, columns, widths)]
    fields = [(at, cache(partial(_field, columns[at], widths[at], at == shown[-1], colour))) for at in shown]
    return [GAP.join([field(line[at]) for at, field in fields]).rstrip(" ") for line in lines]


def _cleaned(cell: Cell | str) -> Cell:
    return Cell(clean(cell.text, 4096), cell.style) if isinstance(cell, Cell) else Cell(clean(cell, 4096))


def _wrapped(row: Sequence[Cell], columns: Sequence[Column], widths: Sequence[int]) -> list[list[Cell]]:
    """Return the lines of a row; wrapped cells need more than one."""
    pieces = [
        wrap(cell.text, width, len(cell.text)) if column.wrap and cells(cell.text) > width else [cell.text]
        for cell, column, width in zip(row, columns, widths, strict=True)
    ]
    return [
        [Cell(piece[at] if at < len(piece) else "", cell.style) for cell, piece in zip(row, pieces, strict=True)]
        for at in range(max(map(len, pieces)))
    ]


def wants_colour() -> bool:
    """Return True if standard output is a terminal and NO_COLOR is not set (https://no-color.org)."""
    return sys.stdout.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM", "dumb") != "dumb"


def paint(text: str, style: str, colour: bool) -> str:
    """Wrap `text` in the ANSI codes for `style`, if `colour` is set."""
    code = STYLES[style]
    return f"\x1b[{code}m{text}\x1b[0m" if colour and code else text


def _fit(columns: Sequence[Column], widths: list[int], width: int | None) -> list[int]:
    """Return the columns that fit, and reduce `widths` of those that may be cut."""
    shown = list(range(len(columns)))
    if width is None:
        return shown

    def excess() -> int:
        return sum(widths[at] for at in shown) + len(GAP) * (len(shown) - 1) - width

    for at in shown:
        if (columns[at].cut or columns[at].wrap) and excess() > 0:
            widths[at] = max(min(widths[at], max(NARROWEST, columns[at].least)), widths[at] - excess())
    while excess() > 0:
        spare = [at for at in shown if columns[at].keep]
        if not spare:
            break
        shown.remove(max(spare, key=lambda at: columns[at].keep))
    return shown


def _field(column: Column, width: int, is_last: bool, colour: bool, cell: Cell) -> str:
    text = cut_middle(cell.text, width)
    blank, painted = " " * (width - cells(text)), paint(text, cell.style, colour)
    return blank + painted if column.align == "right" else painted + ("" if is_last else blank)
