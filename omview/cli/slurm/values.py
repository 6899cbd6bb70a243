"""Reads the values of Slurm's options: counts, times, sizes, signals and the indexes of arrays.  Pure."""

from __future__ import annotations

from omcore.errors import UsageError
lazy from omcore.language.signals import parse_signal

MOST_INDEX = 999_999
_UNITS = "KMGT"


def invalid(option: str, text: str, example: str) -> UsageError:
    """Return the error for a value that makes no sense."""
    return UsageError(f"Invalid --{option} specification: {text[:60]}", f"For example: --{option}={example}")


def is_number(text: str) -> bool:
    """Return whether a text is a number of at most 15 digits."""
    return text.isascii() and text.isdecimal() and len(text) <= 15


def count(option: str, text: str, least: int = 1) -> int:
    """Read a number of cores, tasks or cards."""
    if not is_number(text) or not least <= int(text) < 1 << 16:
        raise invalid(option, text, "2")
    return int(text)


def limit_s(text: str) -> int:
    """Read a time limit, and round it up to whole minutes as Slurm does; 0: none."""
    if text.upper() in ("UNLIMITED", "INFINITE", "-1"):
        return 0
    days, dash, clock = text.rpartition("-")
    parts = clock.split(":")
    if len(parts) > 3 or not all(map(is_number, parts + [days] * len(dash))):
        raise invalid("time", text, "90, 1:30:00 or 2-12")
    units = (3600, 60, 1) if dash or len(parts) == 3 else (60, 1)
    seconds = int(days or 0) * 86400 + sum(int(part) * unit for part, unit in zip(parts, units, strict=False))
    return 0 if seconds > 10**9 else -(-seconds // 60) * 60


def size_bytes(option: str, text: str) -> int:
    """Read an amount of memory; without a unit it is in MiB."""
    digits = text.upper().rstrip(f"{_UNITS}B")
    unit = text.upper()[len(digits) :] or "M"
    if not is_number(digits) or unit[0] not in _UNITS or unit[1:] not in ("", "B"):
        raise invalid(option, text, "4G")
    return int(digits) << 10 * (1 + _UNITS.index(unit[0]))


def signal_number(text: str) -> int:
    """Read the name or number of a signal."""
    if (number := parse_signal(text)) is None:
        raise invalid("signal", text, "USR1")
    return number


def indexes(text: str) -> list[int]:
    """Read indexes such as 0-6:2,9, and return them in ascending order."""
    found: set[int] = set()
    listed = 0
    for part in text.split(","):
        span, colon, step = part.partition(":")
        first, dash, last = span.partition("-")
        numbers = first, last if dash else first, step if colon else "1"
        if not all(map(is_number, numbers)) or int(numbers[0]) > int(numbers[1]) or not int(numbers[2]):
            raise invalid("array", text, "0-99%8")
        chosen = range(int(numbers[0]), int(numbers[1]) + 1, int(numbers[2]))
        listed += len(chosen)
        if chosen[-1] > MOST_INDEX or listed > MOST_INDEX + 1:
            raise UsageError(f"The indexes of an array go up to {MOST_INDEX}.", "Submit several arrays.")
        found.update(chosen)
    return sorted(found)


def folded(spans: list[range]) -> str:
    """Write indexes in ascending order, as 1-3,5."""
    ends = [(span[0], span[-1]) for span in spans if span.step == 1]
    ends += [(index, index) for span in spans if span.step != 1 for index in span]
    runs: list[list[int]] = []
    for first, last in sorted(ends):
        if runs and runs[-1][1] == first - 1:
            runs[-1][1] = last
        else:
            runs.append([first, last])
    return ",".join(f"{first}-{last}" if first < last else str(first) for first, last in runs)


def job_ids(texts: list[str]) -> dict[int, set[int] | None]:
    """Read ids such as 7, 7_2 and 7_[1-3], and return the indexes of each number; None: all."""
    found: dict[int, set[int] | None] = {}
    for text in texts:
        number, underscore, which = text.partition("_")
        if not is_number(number) or not int(number) or not (is_number(which) or which[:1] == "[" or not underscore):
            raise UsageError(f"Invalid job id: {text[:60]}", "squeue lists the ids.")
        known = found.setdefault(int(number), set())
        if not underscore:
            found[int(number)] = None
        elif known is not None:
            known.update(indexes(which.strip("[]").partition("%")[0]))
    return found


def label(name: str) -> str:
    """Return a job's name as the queue stores it: as valid UTF-8."""
    return name.encode(errors="replace").decode()
