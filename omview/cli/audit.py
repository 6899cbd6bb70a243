"""`omview audit`: who did what on this node."""

from __future__ import annotations

import os
import re
import sys
import time
from itertools import islice

import click

from omcore.common.audit import read_audit
from omcore.common.paths import places_in_use
from omcore.errors import UsageError
from omview.cli.find import SHORT_ID
from omview.cli.output import Column, as_json, print_json, print_table

BARE = ("what", "target", "job", "to", "result", "why")  # self-explanatory fields, printed first and without names
JOB_ID = re.compile("[0-9a-f]{32}")
COLUMNS = (Column("WHEN"), Column("EVENT"), Column("WHAT", wrap=True))


@click.command()
@click.option(
    "-n",
    "count",
    type=click.IntRange(1),
    default=100,
    metavar="LINES",
    show_default=True,
    help="Number of entries to show.",
)
@as_json
def audit(count: int, as_json: bool) -> None:
    """Show this node's audit log: joins, refusals, removals, requests and moves.

    The newest entry comes last. The log contains no secrets, and can be read while no engine runs.
    """
    places = places_in_use()
    if places.state.exists() and not os.access(places.state, os.X_OK):
        raise UsageError("Only root can read the system engine's audit log.", "sudo omview audit")
    newest = list(read_audit(places.state))[-count:]
    if as_json:
        print_json([dict(line) for line in newest])
    elif not newest:
        click.echo("The audit log is empty.")
    else:
        print_table(COLUMNS, [_row(line) for line in newest])


def _row(line: dict[str, str | int | float | bool | None]) -> list[str]:
    at = line.get("time")
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at)) if isinstance(at, int | float) else "?"
    said = {name: value for name, value in islice(line.items(), 20) if name not in ("time", "event") and value != ""}
    words = [_word(name, said.pop(name)) for name in BARE if name in said]
    return [when, str(line["event"]), " ".join([*words, *(f"{name}={value}" for name, value in said.items())])]


def _word(name: str, value: object) -> str:
    """Format one field of an audit entry. Job ids are shortened on a terminal only."""
    text = str(value)
    if name in ("target", "job") and JOB_ID.fullmatch(text) and sys.stdout.isatty():
        text = text[:SHORT_ID]
    return f"to {text}" if name == "to" else text
