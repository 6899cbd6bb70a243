"""Writes tables, times and sizes as Slurm's commands do."""

from __future__ import annotations

import os
import sys
import time

from omview.cli.slurm.options import unsupported

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Container, Iterable


class Format:
    """A value of `--format` for squeue or sinfo, such as "%.18i %j"."""

    def __init__(self, text: str, known: Container[str]) -> None:
        self.letters: list[str] = []
        self._template = ""
        before, sign, rest = text.partition("%")
        while sign:
            self._template += _literal(before)
            after = rest.removeprefix(".").lstrip("0123456789")
            size, letter = rest[: len(rest) - len(after)], after[:1]
            if letter == "%":
                self._template += "%"
            elif letter in known and len(size) < 6 and not rest.startswith("all"):
                self._add(letter, size)
            else:
                raise unsupported(f"the field %{'all' if rest.startswith('all') else size + letter}")
            before, sign, rest = after[1:].partition("%")
        self._template += _literal(before)

    @classmethod
    def of_names(cls, text: str, letters: dict[str, str]) -> Format:
        """Read a value of `--Format`, such as "JobID:.18,Name"; `letters` has the key of each name in lower case."""
        form = cls("", ())
        for name, colon, rest in (field.partition(":") for field in text.split(",") if field):
            suffix = rest.removeprefix(".").lstrip("0123456789")
            if name.lower() not in letters or len(size := rest[: len(rest) - len(suffix)]) > 5:
                raise unsupported(f"the field {name}{colon}{rest}")
            form._add(letters[name.lower()], size if colon else "20")
            form._template += _literal(suffix)
        return form

    def _add(self, letter: str, size: str) -> None:
        width = int(size.lstrip(".") or 0)
        self._template += f"{{:{'>' if size[0] == '.' else '<'}{width}.{width}}}" if width else "{}"
        self.letters.append(letter)

    def line(self, cells: Iterable[str]) -> str:
        """Return a line that has a cell for each of `letters`."""
        return self._template.format(*cells)


def _literal(text: str) -> str:
    return text.replace("{", "{{").replace("}", "}}")


def show(lines: Iterable[str]) -> None:
    """Print lines; bytes of the caller that are not UTF-8 stay as they are."""
    encoding = sys.getfilesystemencoding()
    text = "".join(f"{line}\n" for line in lines)
    sys.stdout.buffer.write(os.fsencode(text) if encoding == "utf-8" else text.encode(encoding, "replace"))


def duration(seconds: int, padded: bool = False) -> str:
    """Write 0:05, 1:30:00 or 2-00:00:00; `padded`: always with hours of two digits, as sacct does."""
    days, hours, clock = seconds // 86400, seconds // 3600 % 24, f"{seconds // 60 % 60:02}:{seconds % 60:02}"
    if days:
        return f"{days}-{hours:02}:{clock}"
    if padded:
        return f"{hours:02}:{clock}"
    return f"{hours}:{clock}" if hours else clock.removeprefix("0")


def moment(seconds: float, unknown: str) -> str:
    """Write a time since 1970 in the local zone; 0 is `unknown`."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(seconds)) if seconds else unknown


def size(size_bytes: int) -> str:
    """Write an amount of memory in the largest unit that divides it."""
    amount = -(-size_bytes >> 20)
    for unit in "MG":
        if amount % 1024 or not amount:
            return f"{amount}{unit}" if amount else "0"
        amount //= 1024
    return f"{amount}T"
