"""Fills in the patterns of `--output` and `--error`, such as slurm-%A_%3a.out.  Pure."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

NO_INDEX = "4294967294"
"""What Slurm writes for %a in a job that is no array."""
_MOST_WIDTH = 10


def for_queue(pattern: str, is_array: bool, name: str, user: str) -> str:
    """Translate the pattern of a batch job into the queue's placeholders, which it fills in for each run."""
    known = {"x": name, "u": user, "s": "batch", "t": "0", "n": "0", "a": NO_INDEX}

    def field(letter: str, width: int) -> str | None:
        padded = f"%{width or ''}"
        if letter in "jJ" and is_array:
            return f"{padded}J"
        if letter in "jJA":
            return f"{padded}j"
        if letter == "a" and is_array:
            return f"{padded}a"
        if letter == "N":
            return "%N"
        return _padded(known[letter], letter, width).replace("%", "%%") if letter in known else None

    return _filled(pattern, field, percent="%%")


def for_step(pattern: str, known: dict[str, str]) -> str:
    """Return the name of a step's file; `known` has the value of each letter."""
    return _filled(pattern, lambda letter, width: _padded(known[letter], letter, width) if letter in known else None)


def _padded(value: str, letter: str, width: int) -> str:
    return value if value == "batch" or letter in "xuN" else value.zfill(width)


def _filled(pattern: str, field: Callable[[str, int], str | None], percent: str = "%") -> str:
    if "\\" in pattern:  # Slurm's way to switch patterns off
        return pattern.replace("\\", "").replace("%", percent)
    done, sign, rest = pattern.partition("%")
    while sign:
        after = rest.lstrip("0123456789")
        width = min(int(rest[: len(rest) - len(after)][:9] or 0), _MOST_WIDTH)
        value = field(after[0], width) if after else None
        if value is None:
            done, rest = done + percent, rest.removeprefix("%")
        else:
            done, rest = done + value, after[1:]
        text, sign, rest = rest.partition("%")
        done += text
    return done
