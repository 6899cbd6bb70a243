"""Parses options as Slurm's commands do, and refuses by name those that omview lacks.  Pure.

`getopt` and `argparse` would load `gettext` for each call, and tools call these commands often.
"""

from __future__ import annotations

from omcore.errors import UsageError

SEE_MANUAL = "What omview's commands for Slurm support: omview help slurm"
_OLD_NAMES = {"tasks-per-node": "ntasks-per-node", "cpu_bind": "cpu-bind"}


def unsupported(what: str) -> UsageError:
    """Return the error for something that a real Slurm may know."""
    return UsageError(f"omview does not support {what}.", SEE_MANUAL)


def _unknown(option: str) -> UsageError:
    return UsageError(f"omview does not support the option {option}.", f"Remove {option}. {SEE_MANUAL}")


class Given:
    """The options of a call in their order, by long name, and its other words."""

    def __init__(self, pairs: list[tuple[str, str]], rest: list[str]) -> None:
        self.pairs = pairs
        self.rest = rest

    def __contains__(self, name: str) -> bool:
        return bool(self.last_of(name))

    def get(self, name: str, default: str = "") -> str:
        """Return an option's last value."""
        return next((value for one, value in reversed(self.pairs) if one == name), default)

    def last_of(self, *names: str) -> str:
        """Return which of several options that exclude each other came last; "" if none was given."""
        return next((one for one, _ in reversed(self.pairs) if one in names), "")

    def items(self, name: str) -> list[str]:
        """Return what all uses of an option list, separated by commas."""
        return listed([value for one, value in self.pairs if one == name])


def listed(texts: list[str]) -> list[str]:
    """Split texts at the commas that are not in brackets."""
    items: list[str] = []
    for piece in ",".join(texts).split(","):
        if items and "[" in items[-1] and "]" not in items[-1]:
            items[-1] += f",{piece}"
        elif piece:
            items.append(piece)
    return items


class Options:
    """The options of a command, written as "J,job-name= parsable exclusive?".

    "=" marks an option that needs a value, and "?" one that may have it after an equals sign.
    """

    def __init__(self, table: str, ends_at_word: bool = False) -> None:
        """`ends_at_word`: all that follows the first other word belongs to a program."""
        self._table = table.split()
        self._ends_at_word = ends_at_word
        self._takes: dict[str, str] = {}
        self._letters: dict[str, str] = {}
        for entry in self._table:
            letter, _, name = entry.rstrip("=?").rpartition(",")
            self._takes[name] = entry[-1] if entry[-1] in "=?" else ""
            self._letters[letter] = name

    def takes(self, name: str) -> str | None:
        """Return an option's mark, "" for one without a value, and None if there is no such option."""
        return self._takes.get(name)

    def help(self) -> str:
        """Return a line for each option."""
        parts = (entry.rstrip("?").replace("=", "=VALUE").rpartition(",") for entry in self._table)
        return "\n".join(f"  {f'-{letter},' if letter else '':3} --{name}" for letter, _, name in parts)

    def parse(self, words: list[str]) -> Given:
        """Sort the words of a call."""
        given, left = Given([], []), words[::-1]
        while left and not (given.rest and self._ends_at_word):
            word = left.pop()
            if word == "--":
                break
            if word.startswith("--"):
                given.pairs.append(self._long(word[2:], left))
            elif word.startswith("-") and word != "-":
                given.pairs += self._short(word[1:], left)
            else:
                given.rest.append(word)
        given.rest += reversed(left)
        return given

    def _long(self, word: str, left: list[str]) -> tuple[str, str]:
        typed, equals, value = word.partition("=")
        names = [typed] if typed in self._takes else [name for name in self._takes if name.startswith(typed)]
        if len(names) != 1:
            raise _unknown(f"--{typed}")
        name = _OLD_NAMES.get(names[0], names[0])
        if equals and not self._takes[name]:
            raise unsupported(f"a value for --{name}")
        return name, _value(name, left) if self._takes[name] == "=" and not equals else value

    def _short(self, letters: str, left: list[str]) -> list[tuple[str, str]]:
        pairs: list[tuple[str, str]] = []
        for at, letter in enumerate(letters):
            if letter not in self._letters:
                raise _unknown(f"-{letter}")
            name = self._letters[letter]
            if self._takes[name] == "=":
                return [*pairs, (name, letters[at + 1 :] or _value(name, left))]
            if self._takes[name]:
                return [*pairs, (name, letters[at + 1 :])]
            pairs.append((name, ""))
        return pairs


def _value(name: str, left: list[str]) -> str:
    if not left:
        raise UsageError(f"The option --{name} needs a value.")
    return left.pop()
