"""Finds the files that a command line appends to, and one to which two lines of a list append.  Pure.

A name that cannot be expanded here stays as it is written, so equal words count as the same file.
"""

from __future__ import annotations

import posixpath
import re
from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping

from omcore.language.job_variables import TASK
from omcore.types.places import is_within

IN_MEMORY = "/dev/shm"
_NO_FILES = ("/dev", "/proc", "/sys", "/run")
_TOKEN = re.compile(
    r"""(?P<operator>>>[|!]?|[<>][&|]?|&&|\|\||[;&|()\n])|\#[^\n]*+"""
    r"""|(?P<word>(?>\$\((?>[^()]++|\([^()]*+\))*+\)|[^\s'"`\\;&|<>()]|'[^']*+'|"(?>[^"\\]|\\.)*+"|`[^`]*+`|\\.)++)""",
    re.DOTALL,
)
_VARIABLE = r"\$(?:\{(\w+)\}|([A-Za-z_]\w*|[\d$]))"
_PIECE = re.compile(r"""'([^']*+)'|"((?>[^"\\]|\\.)*+)"|\\(.)|([^'"\\]++)""", re.DOTALL)
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=")
_OF_THE_SYNTAX = ("{", "!", "do", "then", "else", "time", "export")
_DEEPEST = 3


class CommonAppends:
    """Takes the lines of a list in turn.  `found` is a common file; one in /dev/shm, if there is any."""

    def __init__(self, directory: str, environment: Iterable[str]) -> None:
        self._directory = directory
        self._variables = dict(item.partition("=")[::2] for item in environment)
        self._seen: set[int] = set()  # hashes, since a million lines may each have a file of their own
        self._number = 0
        self.found = ""

    def add(self, lines: Iterable[str]) -> None:
        """Look at further lines."""
        for line in lines:
            self._number += 1
            if not _may_append(line) or is_within(self.found, IN_MEMORY) or (self.found and "shm" not in line):
                continue
            own = {TASK: str(self._number), "$": f"${self._number}", "PWD": self._directory}
            for path in set(_files(line, ChainMap(own, self._variables), _DEEPEST)):
                if hash(path) in self._seen and (not self.found or is_within(path, IN_MEMORY)):
                    self.found = path
                self._seen.add(hash(path))


def appended_by(line: str, directory: str, environment: Iterable[str] = ()) -> Iterator[str]:
    """Yield the files to which a line of a shell appends."""
    if _may_append(line):
        yield from _files(line, _variables(directory, environment), _DEEPEST)


def _variables(directory: str, environment: Iterable[str]) -> ChainMap[str, str]:
    return ChainMap({"PWD": directory}, dict(item.partition("=")[::2] for item in environment))


def _may_append(text: str) -> bool:
    return ">>" in text or "tee " in text


def _files(line: str, variables: ChainMap[str, str], depth: int) -> Iterator[str]:
    words: list[str] = []
    operator, outer = "", []
    for token in _TOKEN.finditer(f"{line}\n"):
        if token["word"] and operator:
            if operator.startswith(">>"):
                yield from _file(_expanded(token["word"], variables), variables)
            operator = ""
        elif token["word"]:
            if words or token["word"] not in _OF_THE_SYNTAX:
                words.append(_expanded(token["word"], variables))
        elif (found := token["operator"]) and found[0] in "<>":
            operator = found
        elif found:
            yield from _of_command(words, variables, depth)
            words, operator = [], ""
            if found == "(":
                outer.append(variables)
                variables = variables.new_child()
            elif found == ")" and outer:
                variables = outer.pop()


def _of_command(words: list[str], variables: ChainMap[str, str], depth: int) -> Iterator[str]:
    """Follow what a simple command does to its shell, and yield its files, also those of `sh -c`."""
    if all(map(_ASSIGNMENT.match, words)):
        variables.update(word.partition("=")[::2] for word in words)
    elif words[0] in ("cd", "pushd") and words[1:]:
        variables["PWD"] = posixpath.join(variables["PWD"], words[-1])
    elif words[0] == "tee" and any(re.fullmatch(r"-[a-z]*a[a-z]*|--append", word) for word in words):
        yield from (path for word in words[1:] if not word.startswith("-") for path in _file(word, variables))
    elif depth:
        for at, word in enumerate(words[1:], 1):
            if re.fullmatch(r"-[a-z]*c|eval", words[at - 1]) and _may_append(word):
                arguments = {str(number): one for number, one in enumerate(words[at + 1 :])}
                yield from _files(word, variables.new_child(arguments), depth - 1)


def _file(name: str, variables: Mapping[str, str]) -> Iterator[str]:
    path = posixpath.normpath(posixpath.join(variables["PWD"], name))
    if is_within(path, IN_MEMORY) or not is_within(path, *_NO_FILES):
        yield path


def _expanded(word: str, variables: Mapping[str, str]) -> str:
    def filled(text: str) -> str:
        return re.sub(_VARIABLE, lambda found: variables.get(found[1] or found[2], found[0]), text)

    def piece(found: re.Match[str]) -> str:
        return found[1] or found[3] or filled(found[2] or found[4] or "")

    return _PIECE.sub(piece, f"$HOME{word[1:]}" if word == "~" or word.startswith("~/") else word)
