"""The language of filters and alert rules: `cpu>50 user=ana node=gpu[1-4] movable !locked`.  Pure.

All words must match.  `or` separates alternatives, `!` or `-` before a word negates it, and quotes keep spaces and
signs together.  A word is a comparison (`mem>2G`), a flag (`locked`), or text to search for.  A `Vocabulary` says which
fields and flags exist; there is one for each kind of thing in `omcore/language/fields.py`.
"""

from __future__ import annotations

import difflib
import math
import operator
import re
from collections.abc import Callable, Mapping
from functools import lru_cache

import msgspec

from omcore.errors import UsageError
from omcore.language import units
from omcore.language.hostlist import MOST
from omcore.language.name_pattern import NamePattern

type Test[T] = Callable[[T], bool]

MOST_CHARS = 1000
_SIGNS: dict[str, Callable[[float, float], bool]] = {
    ">=": operator.ge,
    "<=": operator.le,
    "!=": operator.ne,
    ">": operator.gt,
    "<": operator.lt,
    "=": operator.eq,
}
_FIELD = re.compile(r"([a-z]+)(>=|<=|!=|==|>|<|=)(.*)", re.IGNORECASE | re.DOTALL)
_REMEMBERED = 1024  # thousands of rows have the same few names
_UNITS = {"": {"": 1}, "%": {"": 1, "%": 1}, "bytes": units.BYTES, "seconds": units.SECONDS}
_EXPECTED = {"": "5", "%": "50", "bytes": "2G", "seconds": "90s or 2h"}


class Number[T](msgspec.Struct, frozen=True):
    """A numeric field.  If `get` returns None the figure is unknown, and no comparison matches."""

    get: Callable[[T], float | None]
    unit: str = ""  # "", "%", "bytes" or "seconds"


class Vocabulary[T](msgspec.Struct, frozen=True):
    """The fields and flags for filtering nodes, jobs or processes.  A text field may have several values."""

    numbers: Mapping[str, Number[T]]
    texts: Mapping[str, Callable[[T], str | tuple[str, ...]]]
    flags: Mapping[str, Test[T]]
    search: Callable[[T, str], bool]  # for plain text, given in lower case

    @property
    def fields(self) -> tuple[str, ...]:
        """The names of all fields."""
        return (*self.numbers, *self.texts)


def parse[T](text: str, words: Vocabulary[T]) -> Test[T] | None:
    """Compile a filter expression into a predicate; None if it is empty.

    Raises `UsageError` that names the wrong word and says what is expected.
    """
    if len(text) > MOST_CHARS:
        raise UsageError(f"A filter can have at most {MOST_CHARS} characters")
    groups: list[list[Test[T]]] = [[]]
    for word in split(text):
        if word.plain.lower() == "or" and not word.turned:
            groups.append([])
        elif word.text or word.quoted:
            test = _test(word, words)
            groups[-1].append(_not(test) if word.turned else test)
    kept = [tuple(group) for group in groups if group]
    if not kept:
        return None
    return lambda thing: any(all(test(thing) for test in group) for group in kept)


class Word(msgspec.Struct, frozen=True):
    """One word of a filter, without its quotes and its negation."""

    text: str
    turned: bool = False
    quoted: bool = False  # it begins with a quote, so it is text to search for, whatever it looks like

    @property
    def plain(self) -> str:
        """The text, or "" if it was quoted."""
        return "" if self.quoted else self.text


def split(text: str) -> list[Word]:
    """Return the words of a filter.  An open quote reaches to the end, because somebody may still be typing."""
    return [_word(match[0]) for match in re.finditer(r"""(?:"[^"]*"?|'[^']*'?|[^\s"'])+""", text)]


def _word(raw: str) -> Word:
    turned = False
    # "-bash" is negated, but "--out" and "-9" are text, so that users can search for options.
    while raw[:1] == "!" or (raw[:1] == "-" and raw[1:2] != "-" and not raw[1:2].isdigit()):
        raw, turned = raw[1:], not turned
    quoted = raw[:1] in {'"', "'"}
    text = re.sub(r""""([^"]*)"?|'([^']*)'?""", lambda match: match[1] or match[2] or "", raw)
    return Word(text, turned, quoted)


def _not[T](test: Test[T]) -> Test[T]:
    return lambda thing: not test(thing)


def _test[T](word: Word, words: Vocabulary[T]) -> Test[T]:
    field = None if word.quoted else _FIELD.fullmatch(word.text)
    if field is None:
        needle = word.text.lower()
        flag = None if word.quoted else words.flags.get(needle)
        return flag or (lambda thing: words.search(thing, needle))
    name, sign, value = field[1].lower(), field[2].replace("==", "="), field[3]
    if name in words.numbers:
        return _compared(word.text, words.numbers[name], sign, value)
    if name in words.texts:
        return _named(word.text, name, words.texts[name], sign, value)
    near = difflib.get_close_matches(name, words.fields, n=1)
    meant = f"did you mean {near[0]}?" if near else f"there are {', '.join(words.fields)}"
    raise UsageError(f"{word.text}: there is no field {name}; {meant}", "Quote text that contains <, > or =.")


def _compared[T](word: str, field: Number[T], sign: str, value: str) -> Test[T]:
    limit = units.parse(value, _UNITS[field.unit])
    if limit is None:
        example = _EXPECTED[field.unit]
        raise UsageError(f"{word}: a number is expected after {sign}, such as {example}")
    compare, get = _SIGNS[sign], field.get

    def test(thing: T) -> bool:
        figure = get(thing)
        return figure is not None and not math.isnan(figure) and compare(figure, limit)

    return test


def _named[T](word: str, name: str, get: Callable[[T], str | tuple[str, ...]], sign: str, value: str) -> Test[T]:
    if sign not in {"=", "!="}:
        raise UsageError(f"{word}: {name} can be compared with = and != only")
    if not value:
        raise UsageError(f"{word}: a name is expected after {sign}")
    matches = _pattern(word, value.lower())

    def test(thing: T) -> bool:
        known = get(thing)
        return any(matches(text.lower()) for text in ((known,) if isinstance(known, str) else known))

    return _not(test) if sign == "!=" else test


def _pattern(word: str, value: str) -> Callable[[str], bool]:
    """Return a function that matches text against a pattern such as `gpu[1-12],birch,at*`."""
    parts = re.split(r",(?![^\[]*\])", value)
    exact = frozenset(part for part in parts if not re.search(r"[*?\[]", part))
    wild = [NamePattern(part) for part in parts if part not in exact]
    if any(pattern.count > MOST for pattern in wild):
        raise UsageError(f"{word}: that means more than {MOST} names")
    fits = lru_cache(_REMEMBERED)(lambda text: any(pattern.matches(text) for pattern in wild))
    return lambda text: text in exact or fits(text)
