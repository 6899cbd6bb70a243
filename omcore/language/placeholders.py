"""Fills in the names of output files, and the variables of batch jobs.  Pure.

%j is the job's id, or its number if it has one; %a a task's number or index; %N the node on which it starts; %r the
count of its earlier runs; and %% a percent sign.  A width, as in %4a, pads with zeros.  Anything else stays as it is.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

_PLACEHOLDER = re.compile(r"%(?:%|(\d{0,2})([jaNr]))")


def filled(text: str, values: Mapping[str, object]) -> str:
    """Return `text` with the value for each placeholder's letter in its place."""
    return _PLACEHOLDER.sub(lambda one: str(values[one[2]]).zfill(int(one[1] or 0)) if one[2] else "%", text)


def letters_in(text: str) -> set[str]:
    """Return the letters of the placeholders in `text`."""
    return {one[2] for one in _PLACEHOLDER.finditer(text) if one[2]}
