"""Parsers for sizes and durations on the command line."""

from __future__ import annotations

import contextlib

import click

from omcore.language import units

MOST_DAYS, MOST_DAYS_OF_A_JOB = 7, 3650


def seconds(ctx: click.Context, param: click.Parameter, value: str | None) -> float:
    """Parse a duration such as 90, 90s, 5m or 2h into seconds; None gives 0."""
    return _seconds(ctx, param, value, MOST_DAYS)


def long_seconds(ctx: click.Context, param: click.Parameter, value: str | None) -> float:
    """As `seconds`, for the time that a job may run."""
    return _seconds(ctx, param, value, MOST_DAYS_OF_A_JOB)


def _seconds(ctx: click.Context, param: click.Parameter, value: str | None, most_days: int) -> float:
    if value is None:
        return 0.0
    length = units.parse(value, units.SECONDS) or 0.0
    if not 1 <= length <= most_days * units.SECONDS["d"]:
        raise click.BadParameter(
            f"{value[:40]!a} is not a time from 1 s to {most_days} d; examples: 90s, 5m, 2h", ctx, param
        )
    return length


def size(ctx: click.Context, param: click.Parameter, value: str | None) -> int:
    """Return the bytes in "2G", "512M", "1.5G" or a plain number; None means 0."""
    if value is None:
        return 0
    number = int(units.parse(value, units.BYTES) or 0)
    if not 0 < number < 1 << 50:
        raise click.BadParameter(f"{ascii(value[:40])} is not a size; examples: 512M, 2G", ctx, param)
    if units.parse(value, {"": 1}) and number < 1 << 20:
        click.echo(f"omview: {param.opts[0]} {number} means {number} bytes. For megabytes, write {number}M.", err=True)
    return number


def mebibytes(ctx: click.Context, param: click.Parameter, value: str | None) -> int | None:
    """Return the MiB in "2G", "512M" or a plain number, which means MiB.  The caller checks the range."""
    if value is None:
        return None
    with contextlib.suppress(ValueError):
        return int(value)
    return -(-size(ctx, param, value + "M" * (units.parse(value, {"": 1}) is not None)) >> 20)
