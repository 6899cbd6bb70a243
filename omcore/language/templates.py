"""Fills the lines of a file into a command, with the placeholders of GNU parallel.  Pure."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Sequence

from omcore.common.text import clean
from omcore.errors import UsageError

SLOT = "{}"
_PLACEHOLDER = re.compile(r"\{\}|(?<!\$)\{(?:\.|/|//|/\.|#)\}")
_UNSUPPORTED = re.compile(r"(?<!\$)\{(?:-?\d+(?:\.|/|//|/\.)?|%|=.{0,200}=)\}")
_SHELL_TEXT = re.compile(r"""'[^']*'|"(?:[^"\\`(]|\\.)*"|\\.|<<|["'`\\]""", re.DOTALL)
_NUMBER = re.compile(r"-?[0-9]+")
_JOINS_BEFORE = re.compile(r"(?:[\w$~]|\$\{)\Z")
_JOINS_AFTER = re.compile(r"[0-9]*[<>]")
_BY_A_SHELL = """Pass the line to a shell as an argument: -- sh -c './solve "$1" >"$1.log"' sh {}"""


def _base(line: str) -> str:
    return line.rpartition("/")[2]


def _stem(line: str) -> str:
    stem, dot, extension = line.rpartition(".")
    return stem if dot and "/" not in extension else line


def _directory(line: str) -> str:
    head, slash, _ = line.rstrip("/").rpartition("/")
    return head.rstrip("/") or ("/" if slash or line.startswith("/") else ".")


_OF_A_LINE: dict[str, Callable[[str], str]] = {
    SLOT: str,
    "{.}": _stem,
    "{/}": _base,
    "{//}": _directory,
    "{/.}": lambda line: _stem(_base(line)),
}


class Template:
    """A command with placeholders.  With `is_shell_line`, its only word is for a shell.  Raises `UsageError`."""

    def __init__(self, words: Sequence[str], is_shell_line: bool = False) -> None:
        if not any(SLOT in word for word in words):
            _refuse_unsupported(words)
        if is_shell_line:
            _refuse_quoted(words[0])
        self._is_shell_line = is_shell_line
        self._words = words if any(map(_PLACEHOLDER.search, words)) else (*words, SLOT)

    def size(self, count: int, chars: int) -> int:
        """Estimate the size of the commands for `count` lines that have `chars` characters together."""
        slots = sum(len(_PLACEHOLDER.findall(word)) for word in self._words)
        return chars * slots + count * len(shlex.join(self._words))

    def filled(self, line: str, number: int) -> str:
        """Return the command for a line, in the language of a shell.  The line stays text."""

        def value(found: re.Match[str]) -> str:
            return str(number) if found[0] == "{#}" else _OF_A_LINE[found[0]](line)

        if self._is_shell_line:
            return " ".join(_PLACEHOLDER.sub(lambda found: _as_text(value(found), found), word) for word in self._words)
        return " ".join(_quoted(_PLACEHOLDER.sub(value, word)) for word in self._words)


def _refuse_unsupported(words: Sequence[str]) -> None:
    if found := next(filter(None, map(_UNSUPPORTED.search, words)), None):
        raise UsageError(
            f"{clean(found[0], 60)} is not a placeholder of --each. Nothing was run.",
            "Use {} for the whole line; in a command with {}, other braces stay. For columns, list whole commands.",
        )


def _refuse_quoted(line: str) -> None:
    """Inside quotes, the quotes that keep a value text would end them instead."""
    last = max((found.start() for found in _PLACEHOLDER.finditer(line)), default=len(line))
    for found in _SHELL_TEXT.finditer(line):
        is_open = len(found[0]) == 1 or found[0] == "<<"
        inside = found[0] + line[found.end() : found.end() + 4] * found[0].startswith("\\{")
        if _PLACEHOLDER.search(inside) or (is_open and found.start() < last < len(line)):
            raise UsageError(
                "A placeholder stands in quotes, where a line cannot stay text. Nothing was run.", _BY_A_SHELL
            )
    if "${}" in line:
        raise UsageError("A shell would read ${} as a variable. Nothing was run.", _BY_A_SHELL)


def _as_text(value: str, slot: re.Match[str]) -> str:
    """Quote even a plain value, which could join its neighbours to a name, a descriptor or a keyword.

    A number that cannot do so stays bare, because `$(({} * 2))` and `{1..{}}` take no quotes.
    """
    line, start = slot.string, slot.start()
    could_join = _JOINS_BEFORE.search(line[max(0, start - 2) : start]) or _JOINS_AFTER.match(line, slot.end())
    if _NUMBER.fullmatch(value) and not could_join:
        return value
    return "'" + value.replace("'", "'\\''") + "'"


def _quoted(word: str) -> str:
    quoted = shlex.quote(word)
    return f"'{word}'" if quoted.startswith("=") else quoted  # zsh would replace =ls by that program's path
