"""Finds name templates such as `run$1.log` and `run%d.log` in a job's memory, where expanded names do not last."""

from __future__ import annotations

import re
from collections.abc import Collection

BEFORE, AFTER = 80, 40  # bytes around a part of a name in which the rest is looked for
_MOST_GAPS = 3  # each one multiplies the work of matching
_VARIABLE = rb"\$(\d|[A-Za-z_]\w*)|\$\{(\w+)[^{}\0]*\}|\x82.(\w+)="  # the last is how dash keeps it after parsing
_FORMAT = rb"%\d*l*[dius]|\{[\w:]*\}"
_GAP = re.compile(_VARIABLE + b"|" + _FORMAT, re.DOTALL)
_QUOTES = b'"\x88'
_WORD = re.compile(rb"(?:" + _GAP.pattern + rb"|[\w.\-" + _QUOTES + rb"])+", re.DOTALL)
_SIGN = re.compile(rb"[$%{\x82]")


def pattern_at(data: bytes, at: int) -> bytes:
    """Return the word around offset `at` if it is a file name with placeholders, or b""."""
    window = max(0, at - BEFORE), at + AFTER
    if not _SIGN.search(data, *window):
        return b""
    word = next((one[0] for one in _WORD.finditer(data, *window) if one.start() <= at < one.end()), b"")
    # Any library may hold "%s.log".
    return word if 0 < len(_GAP.findall(word)) <= _MOST_GAPS and not re.match(_FORMAT, word) else b""


def fitting(pattern: bytes, names: Collection[bytes], given: Collection[bytes]) -> tuple[set[bytes], set[bytes]]:
    """Return the names that match a template, and those whose placeholders match values that the job was given.

    `given` are its arguments, and its environment as NAME=VALUE.
    """
    variables = [gap[1] or gap[2] or gap[3] or b"" for gap in _GAP.finditer(pattern)]
    pieces = _GAP.sub(b"\0", pattern).translate(None, _QUOTES).split(b"\0")
    form = re.compile(b"(.+)".join(map(re.escape, pieces)))
    values = {name: match.groups() for name in names if (match := form.fullmatch(name))}

    def is_given(variable: bytes, value: bytes) -> bool:
        return value in given or variable + b"=" + value in given

    return set(values), {name for name in values if all(map(is_given, variables, values[name]))}
