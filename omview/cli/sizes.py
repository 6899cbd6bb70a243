"""Parsers for sizes and durations on the command line."""

from __future__ import annotations

import re

import click

UNITS = {"": 0, "K": 10, "M": 20, "G": 30, "T": 40}
TIME_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
MOST_DAYS = 7


def seconds(ctx: click.Context, param: click.Parameter, value: str | None) -> float:
    """Parse a duration such as 90, 90s, 5m or 2h into seconds; None gives 0."""
    if value is None:
        return 0.0
    found = re.fullmatch(r"(\d{1,6}(?:\.\d+)?)([smhd]?)", value)
    length = float(found[1]) * TIME_UNITS[found[2] or "s"] if found else 0.0
    if not 1 <= length <= MOST_DAYS * TIME_UNITS["d"]:
        raise click.BadParameter(
            f"{value[:40]!a} is not a time from 1 s to {MOST_DAYS} d; examples: 90s, 5m, 2h", ctx, param
        )
    return length


def size(ctx: click.Context, param: click.Parameter, value: str | None) -> int:
    """Return the bytes in "2G", "512M", "1.5G" or a plain number; None means 0."""
    if value is None:
        return 0
    found = re.fullmatch(r"(\d{1,12}(?:\.\d{1,3})?)([KMGT]?)(?:i?B)?", value.strip(), re.IGNORECASE)
    number = int(float(found[1]) * (1 << UNITS[found[2].upper()])) if found else 0
    if not 0 < number < 1 << 50:
        raise click.BadParameter(f"{ascii(value[:40])} is not a size; examples: 512M, 2G", ctx, param)
    return number
