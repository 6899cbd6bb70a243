"""Host lists as cluster tools write them: `gpu[1-4,7],birch,rack[1-2]n[01-16]`.  Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from omcore.errors import UsageError

MOST = 4096  # names in one list
MOST_CHARS = 400
MOST_DIGITS = 6
_RANGE = re.compile(rf"(\d{{1,{MOST_DIGITS}}})(?:-(\d{{1,{MOST_DIGITS}}}))?")
_COUNTED = re.compile(r"([A-Za-z0-9_.-]*?)(\d{1,6})")
_PLAIN = re.compile(r"[A-Za-z0-9_.()-]*")


def expand(text: str) -> tuple[str, ...]:
    """Return the names in a list, in its order, each once.  Raises `UsageError` that says which part is wrong.

    `[01-16]` counts with leading zeros, `[1-16]` without.
    """
    if len(text) > MOST_CHARS:
        raise UsageError(f"A list of nodes can have at most {MOST_CHARS} characters.", "Use ranges: gpu[1-64]")
    found: dict[str, None] = {}
    for part in _parts(text):
        names = [""]
        for at, piece in enumerate(re.split(r"[\[\]]", part)):
            choices = _numbers(piece, part) if at % 2 else [piece]
            if not at % 2 and not _PLAIN.fullmatch(piece):
                raise UsageError(f"{part[:60]!r} is not a valid node name.", "For example: gpu[1-4],birch")
            if len(names) * len(choices) + len(found) > MOST:
                raise UsageError(f"{part[:60]!r} means more than {MOST} nodes.")
            names = [name + choice for name in names for choice in choices]
        found.update(dict.fromkeys(names))
    return tuple(found)


def _parts(text: str) -> list[str]:
    parts, depth = [""], 0
    for char in text:
        depth += {"[": 1, "]": -1}.get(char, 0)
        if depth not in (0, 1):
            break
        if char == "," and not depth:
            parts.append("")
        else:
            parts[-1] += char
    if depth:
        raise UsageError(f"The brackets in {text[:60]!r} do not match.", "For example: gpu[1-4],birch")
    parts = [part.strip() for part in parts]
    if not all(parts):
        raise UsageError(f"There is a name missing in {text[:60]!r}.", "For example: gpu[1-4],birch")
    return parts


def _numbers(piece: str, part: str) -> list[str]:
    return [str(number).zfill(width) for numbers, width in spans(piece, part) for number in numbers]


def spans(piece: str, part: str) -> list[tuple[range, int]]:
    """Parse bracket contents such as `01-16,20` into (range, zero-padded width); a `UsageError` quotes `part`."""
    found = []
    for one in piece.split(","):
        match = _RANGE.fullmatch(one.strip())
        first, last = (match[1], match[2] or match[1]) if match else ("", "")
        if not match or int(first) > int(last):
            raise UsageError(f"[{piece[:40]}] in {part[:60]!r} is not a range.", "For example: [1-4], [01-16], [1,3,7]")
        if int(last) - int(first) >= MOST:
            raise UsageError(f"[{piece[:40]}] in {part[:60]!r} has more than {MOST} numbers.")
        width = len(first) if first.startswith("0") else 0
        found.append((range(int(first), int(last) + 1), width))
    return found


def fold(names: Iterable[str]) -> str:
    """Compress node names into a host list such as `gpu[1-4],birch`."""
    groups: dict[tuple[str, int], list[int]] = {}
    for name in names:
        match = _COUNTED.fullmatch(name)
        if match is None:
            groups[name, -1] = []
        else:
            width = len(match[2]) if match[2].startswith("0") else 0
            groups.setdefault((match[1], width), []).append(int(match[2]))
    return ",".join(_folded(prefix, width, sorted(numbers)) for (prefix, width), numbers in groups.items())


def _folded(prefix: str, width: int, numbers: list[int]) -> str:
    if width < 0:
        return prefix
    runs: list[list[int]] = []
    for number in numbers:
        if runs and number == runs[-1][-1] + 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    words = [str(run[0]).zfill(width) + (f"-{str(run[-1]).zfill(width)}" if len(run) > 1 else "") for run in runs]
    return f"{prefix}{words[0]}" if len(numbers) == 1 else f"{prefix}[{','.join(words)}]"
