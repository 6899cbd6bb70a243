"""Reads the file of `omview run --each`, and warns of lines that will not do what they seem to."""

from __future__ import annotations

import contextlib
import re
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import BinaryIO

from omcore.common.text import NotText, clean, decode
from omcore.errors import UsageError
from omcore.language.shell_commands import Unfinished, commands_of
from omcore.language.task_lines import only_sets_up
from omcore.language.templates import Template
from omview.cli.input_files import read_at_most
from omview.terminal.user_shell import echo_expands

MOST_LINES = 1_000_000
MOST_BYTES = 512 << 20
_MOST_NAMED = 4
_MOST_CHECKED = 10_000  # a longer list is generated, and repeats itself
_ECHO = re.compile(r"\becho (?!-n?[eE])[^|;&\n]{0,300}\\[abcefnrtuvx0\\]")


def _text_of(path: str, where: str) -> str:
    try:
        with contextlib.nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
            return decode(_read(file, where)).replace("\r\n", "\n")
    except MemoryError:
        raise UsageError(f"{where} does not fit into memory. Nothing was run.", "Split it.") from None
    except NotText as error:
        raise UsageError(f"{where}, {error}. Nothing was run.", "Save it as UTF-8.") from error
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}.") from error


def filled_in(path: str, command: Sequence[str], warn: Callable[[str], None]) -> list[str]:
    """Return a command for each line of a file that is not blank.  The line replaces `{}`, or is the last argument."""
    where = "Standard input" if path == "-" else path
    template, text = Template(command, is_shell_line(command)), _text_of(path, where)
    lines = [found[0] for found in islice(re.finditer(r"(?m)^[^\S\n]*+\S.*", text), MOST_LINES + 1)]
    if not lines:
        raise UsageError(
            f"{where} has no lines. Nothing was run.", "For example: seq 40 | omview run --each - -- ./sim {}"
        )
    if padded := next((line for line in lines if line[-1].isspace()), None):
        warn(f"`{clean(padded[-60:], 200)}` ends with a blank, which stays a part of the argument.")
    if len(lines) > MOST_LINES or template.size(len(lines), len(text)) > MOST_BYTES:
        raise UsageError(f"{where} makes more than {MOST_LINES} commands or {MOST_BYTES >> 20} MiB.", "Split it.")
    return [template.filled(line, number) for number, line in enumerate(lines, 1)]


def is_shell_line(command: Sequence[str]) -> bool:
    """Return whether a command is one quoted word with blanks, and not the name of a program."""
    return len(command) == 1 and len(command[0].split()) > 1 and not shutil.which(command[0])


def read_commands(path: str) -> list[str]:
    """Return the commands of a file (`-`: standard input) without blank lines and comments."""
    where = "Standard input" if path == "-" else path
    text = _text_of(path, where)
    try:
        lines = list(islice(commands_of(text), MOST_LINES + 1))
    except Unfinished as error:
        hint = "Complete that command, or quote what the shell should not interpret."
        raise UsageError(f"{where}, {clean(str(error), 200)}. Nothing was run.", hint) from error
    if not lines:
        raise UsageError(
            f"There is no command in {path}.", "Write one command per line, as you would type it in a shell."
        )
    if len(lines) > MOST_LINES:
        raise UsageError(f"{path} has more than {MOST_LINES} commands.", "Split it.")
    return lines


def _read(file: BinaryIO, where: str) -> bytes:
    if (data := read_at_most(file, MOST_BYTES)) is None:
        raise UsageError(f"{where} is larger than {MOST_BYTES >> 20} MiB. Nothing was run.", "Split it.")
    return data


def warnings_for(lines: Sequence[str]) -> Iterator[str]:
    """Yield one warning for each kind of line that works in a script, but not in a list."""
    lines = lines[:_MOST_CHECKED]
    if idle := [f"`{clean(line.strip(), 60)}`" for line in islice(filter(only_sets_up, lines), _MOST_NAMED)]:
        yield (
            f"{', '.join(idle)} {'have' if idle[1:] else 'has'} no effect on the other lines, because each has a shell "
            "of its own. Type that before omview run, or put it in front of each command with &&."
        )
    if "wait" in lines:
        yield "`wait` does not wait for the other lines. Run what follows it after the list has ended."
    if echo_expands() and (line := next((line for line in lines if "\\" in line and _ECHO.search(line)), None)):
        yield f"in `{clean(line.strip(), 60)}`, echo expands backslashes as in /bin/sh. To keep them, write echo -E."
    if line := next((line for line in lines if line.rstrip().endswith(" &")), None):
        yield f"`{clean(line.strip(), 60)}` counts as done even if its program fails, and cannot move. Leave out the &."
