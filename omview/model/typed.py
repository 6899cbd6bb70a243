"""Parsers for the text typed into the app's dialogs.  Pure; invalid input raises `UsageError`."""

from __future__ import annotations

import re
import shlex
from datetime import datetime, timedelta

from omcore.errors import UsageError
from omcore.language import units
from omcore.language.signals import parse_signal
from omcore.types import Resources, replace
from omcore.types.queue import MOST_CORES

TIMES = "For example 03:00, 3am, yesterday 22:15, 2026-11-20 14:00, or 90m, 2h, 3d ago."
_AGO_UNITS = {unit: size for unit, size in units.SECONDS.items() if unit}  # a bare number is a time of day
_MOST_AGO_S = 10_000 * units.SECONDS["d"]
_TIME = re.compile(r"(?:(yesterday|\d{4}-\d\d-\d\d) +)?(\d\d?)(?:[:.]?(\d\d)(?::(\d\d))?)? *(?:([ap])\.?m\.?)?")
_QUOTED = re.compile(r"""\\.|'[^']*'|"((?:\\.|[^"\\])*)\"""")
_FOR_A_SHELL = re.compile(r"[|&;<>()$`*?\[{]|(?:^|\s)[~#]|^\s*(?:\w+=|(?:!|\.|cd|time|exec|source|exit|ulimit)\s)")


def moment(text: str, now: float) -> float:
    """Parse a past time into Unix seconds. A time of day means its most recent occurrence."""
    text = text.lower()
    ago_s = units.parse(text.removeprefix("-").removesuffix(" ago"), _AGO_UNITS)
    if ago_s is not None and ago_s < _MOST_AGO_S:
        return now - ago_s
    found = _TIME.fullmatch(text)
    if found is None or (found[5] and int(found[2]) > 12):
        raise UsageError("That is not a time.", TIMES)
    day, hour, minute, second, half = found.groups("")
    try:
        base = datetime.fromisoformat(day) if "-" in day else datetime.fromtimestamp(now)
        hours = int(hour) % 12 + 12 * (half == "p") if half else int(hour)
        then = base.replace(hour=hours, minute=int(minute or 0), second=int(second or 0), microsecond=int(second or 0))
        if day == "yesterday" or (not day and then.timestamp() > now):
            then -= timedelta(days=1)
        at = then.timestamp()
    except ValueError:
        raise UsageError("There is no such time.", TIMES) from None
    if at > now:
        raise UsageError("That is in the future.", TIMES)
    return at


def niceness(text: str) -> int:
    """Parse a nice value from -20 to 19."""
    if not re.fullmatch(r"[-+]?\d\d?", text) or not -20 <= int(text) <= 19:
        raise UsageError("A niceness is a whole number from -20 to 19.")
    return int(text)


def signal_number(text: str) -> int:
    """Return the signal written as winch, SIGWINCH, RTMIN+3 or 28."""
    if number := parse_signal(text):
        return number
    raise UsageError("There is no such signal.", "kill -l lists them.")


def needs_shell(line: str) -> bool:
    """Return True if a shell would do more with a line than split it into words."""
    bare = _QUOTED.sub(lambda quoted: "$" if re.search(r"[$`]", quoted[1] or "") else "-", line)
    return _FOR_A_SHELL.search(bare) is not None


def request(text: str) -> Resources:
    """Parse a number of cores and a size of memory, such as "4 8G".  Either may be missing."""
    found = Resources()
    for word in text.replace(",", " ").split():
        if word.isdecimal() and len(word) < 10 and 0 < int(word) <= MOST_CORES and not found.cores:
            found = replace(found, cores=int(word))
        elif not word.isdecimal() and 0 < (size := units.parse(word, units.BYTES) or 0) < 1 << 50:
            found = replace(found, mem_bytes=int(size))
        else:
            raise UsageError(f"{word[:20]} is no number of cores, and no size.", "For example: 4 8G")
    return found


def command(line: str, shell: str) -> tuple[tuple[str, ...], str]:
    """Return the argv for a command line, and a job name taken from its first program ("" for the default)."""
    try:
        words = tuple(shlex.split(line))
    except ValueError as error:
        if "escape" in str(error):
            raise UsageError("Nothing follows the last \\.", "write \\\\ for one \\") from None
        raise UsageError("A quote is not closed.", "write \\\" or \\' for a literal quote") from None
    if not needs_shell(line):
        return words, ""
    program = next((word for word in words if "=" not in word), "").rpartition("/")[2]
    name = re.search(r"[A-Za-z0-9][A-Za-z0-9._+-]{0,40}", program)
    return (shell, "-c", line), name[0] if name and name[0] not in ("for", "while", "until", "if", "cd") else ""
