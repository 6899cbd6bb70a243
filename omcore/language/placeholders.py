"""Fills in the names of output files, and the variables of batch jobs.  Pure.

%j is the job's id, or its number if it has one; %a a task's number or index; %N the node on which it starts; %r the
count of its earlier runs; and %% a percent sign.  A width, as in %4a, pads with zeros.  Anything else stays as it is.

Only a batch job has %J, the number of its task; %R, which is %r but empty in the first run; %C, the cores that it has
reserved; and %T, how many of its tasks fit on those.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

_PLACEHOLDER = re.compile(r"%(?:%|(\d{0,2})([jaNrJRCT]))")


def filled(text: str, values: Mapping[str, object]) -> str:
    """Return `text` with the value for each placeholder's letter in its place."""

    def value(found: re.Match[str]) -> str:
        if found[2] in values:
            return str(values[found[2]]).zfill(int(found[1] or 0))
        return found[0] if found[2] else "%"

    return _PLACEHOLDER.sub(value, text)


def variables(templates: Iterable[str], values: Mapping[str, object]) -> dict[str, str | None]:
    """Fill in "KEY=value".  A variable whose placeholders are all empty is None."""
    pairs = (one.partition("=")[::2] for one in templates)
    return {name: filled(text, values) or (None if text else "") for name, text in pairs}


def letters_in(text: str) -> set[str]:
    """Return the letters of the placeholders in `text`."""
    return {one[2] for one in _PLACEHOLDER.finditer(text) if one[2]}
