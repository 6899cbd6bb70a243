"""One pattern of a filter, such as `rack[1-4]n*`.  Pure.

Ranges are compared as numbers.  Written out, a short pattern could cost the engine seconds and hundreds of megabytes.
"""

from __future__ import annotations

import fnmatch
import math
import re
from itertools import groupby

from omcore.language.hostlist import MOST_DIGITS, spans

_RANGE = re.compile(r"(\[[\d,\s-]+\])")
_TOKEN = re.compile(r"\[!?+\]?+[^\]]*\]|.", re.DOTALL)
_DIGITS = re.compile(rf"[0-9]{{0,{MOST_DIGITS}}}")


class _Glob:
    """A fixed-length part of a pattern: literal characters, `?` and character classes."""

    count = 1

    def __init__(self, tokens: list[str]) -> None:
        self._length = len(tokens)
        self._match = re.compile(fnmatch.translate("".join(tokens))).match

    def ends(self, text: str, at: int) -> list[int]:
        return [at + self._length] if self._match(text, at, at + self._length) else []


class _Range:
    def __init__(self, written: str) -> None:
        self._spans = spans(written[1:-1], written)
        self.count = sum(len(numbers) for numbers, _ in self._spans)

    def ends(self, text: str, at: int) -> list[int]:
        digits = _DIGITS.match(text, at)
        return [end for end in range(at + 1, digits.end() + 1) if self._has(text[at:end])] if digits else []

    def _has(self, digits: str) -> bool:
        number = int(digits)
        return any(number in numbers and str(number).zfill(width) == digits for numbers, width in self._spans)


class NamePattern:
    """A compiled name pattern with wildcards and numeric ranges.  Raises `UsageError` for an invalid range."""

    def __init__(self, pattern: str) -> None:
        self._between_stars: list[list[_Glob | _Range]] = [[]]
        pieces = _RANGE.split(pattern)
        for at, piece in enumerate(pieces):
            if at % 2:
                self._between_stars[-1].append(_Range(piece))
                continue
            for star, tokens in groupby(_TOKEN.findall(piece), "*".__eq__):
                if star:
                    self._between_stars.append([])
                else:
                    self._between_stars[-1].append(_Glob(list(tokens)))
        self._whole = None if pieces[1:] else re.compile(fnmatch.translate(pattern))
        self.count = math.prod(piece.count for stretch in self._between_stars for piece in stretch)
        """The number of combinations of the pattern's ranges."""

    def matches(self, text: str) -> bool:
        """Return True if the pattern matches the whole text."""
        if self._whole is not None:
            return self._whole.match(text) is not None
        first, *others = self._between_stars
        ends = _ends(first, text, 0)
        if not others:
            return len(text) in ends
        at = min(ends, default=len(text) + 1)
        for stretch in others[:-1]:
            at = _earliest_end(stretch, text, at)
        return any(len(text) in _ends(others[-1], text, start) for start in range(len(text), at - 1, -1))


def _earliest_end(stretch: list[_Glob | _Range], text: str, start: int) -> int:
    """Return the earliest end of a match, which is best before a star; past the end of the text if none."""
    best = len(text) + 1
    while start < best:
        best, start = min((best, *_ends(stretch, text, start))), start + 1
    return best


def _ends(stretch: list[_Glob | _Range], text: str, start: int) -> set[int]:
    ends = {start}
    for piece in stretch:
        if not (ends := {end for at in ends for end in piece.ends(text, at)}):
            break
    return ends
