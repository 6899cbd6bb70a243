"""Parses the arguments of `omview job JOB ...`, which set where a job may run and its priority.  Pure.

only gpu[1-4]   only any   not birch   not none   priority 5   max-moves 2   max-moves any   hint cpu|io|none
together on|off
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice

from omcore.common.text import clean
from omcore.errors import UsageError
from omcore.language.hostlist import expand
from omcore.types import JobWishes, replace
from omcore.types.queue import MOST_TASKS

NAMES = ("only", "not", "priority", "max-moves", "hint", "together")
OF_LISTS = ("-j", "max-fails")
CHECKPOINT = "--checkpoint"
HINTS = ("cpu", "io")
PRIORITY_MOST = 9
MOVES_MOST = 1000
MOST_WORDS = 20
HINT = "only LIST|any, not LIST|none, priority -9..9, max-moves N|any, hint cpu|io|none, together on|off"


def changed(wishes: JobWishes, words: Sequence[str], nodes: Mapping[str, int]) -> JobWishes:
    """Return a job's settings with the arguments of `omview job` applied.  `nodes` maps names and digits to numbers.

    Raises `UsageError` for unknown words and nodes, and for settings that leave no node at all.
    """
    if len(words) > MOST_WORDS:
        raise UsageError("The list of settings is too long.", HINT)
    if not words or len(words) % 2:
        raise UsageError("Each job setting needs a value.", HINT)
    said: dict[str, str] = {}
    for name, value in zip(words[::2], words[1::2], strict=True):
        if name in OF_LISTS:
            raise UsageError(f"Only a list of tasks has the setting {name}.", "To make one: omview run -d --each FILE")
        if name not in NAMES:
            raise UsageError(f"Unknown job setting {ascii(clean(name, 40))}.", HINT)
        if said.setdefault(name, value) != value:
            raise UsageError(f"{name} was given two different values.", "Give it once.")
        wishes = _with(wishes, name, value, nodes)
    if wishes.only and not numbers(wishes.only, nodes) - numbers(wishes.never, nodes):
        raise UsageError(f"only {wishes.only} and not {wishes.never} leave no node.", "omview job JOB not none")
    if not wishes.only and nodes and not set(nodes.values()) - numbers(wishes.never, nodes):
        raise UsageError(f"not {wishes.never} leaves no node.", "omview job JOB not none")
    return wishes


def checkpoint_setting(words: Sequence[str]) -> tuple[float | None, Sequence[str]]:
    """Return the seconds between checkpoints if the words begin with `CHECKPOINT` and those, and the other words."""
    if len(words) < 2 or words[0] != CHECKPOINT:
        return None, words
    try:
        return float(words[1]), words[2:]
    except ValueError:
        raise UsageError(f"{ascii(clean(words[1], 40))} is not an interval.", "For example: --checkpoint 10m") from None


def list_settings(words: Sequence[str]) -> tuple[dict[str, int | None], tuple[str, ...]]:
    """Return the values of the settings that only lists have (None for `any`), and the other words."""
    found: dict[str, int | None] = {}
    others: list[str] = []
    rest = iter(words[: MOST_WORDS + 2])
    for word in rest:
        name, value = ("-j", word[2:]) if word.startswith("-j") else (word.removeprefix("--"), "")
        if name in OF_LISTS:
            value = value or next(rest, "")
            found[name] = None if value == "any" else _number(value, name, int(name != "-j"), MOST_TASKS)
        else:
            others += word, *islice(rest, 1)
    return found, tuple(others)


def numbers(text: str, nodes: Mapping[str, int]) -> frozenset[int]:
    """Return the numbers of the nodes in a list; names that no node has (any more) are skipped."""
    return frozenset(nodes[name] for name in expand(text) if name in nodes) if text else frozenset()


def may_go(wishes: JobWishes, number: int, nodes: Mapping[str, int]) -> bool:
    """Return True if the job's settings allow it to run on that node."""
    allowed = not wishes.only or number in numbers(wishes.only, nodes)
    return allowed and number not in numbers(wishes.never, nodes)


def _with(wishes: JobWishes, name: str, value: str, nodes: Mapping[str, int]) -> JobWishes:
    match name:
        case "only":
            return replace(wishes, only="" if value == "any" else _list(value, nodes))
        case "not":
            return replace(wishes, never="" if value == "none" else _list(value, nodes))
        case "priority":
            return replace(wishes, priority=_number(value, "priority", -PRIORITY_MOST, PRIORITY_MOST))
        case "max-moves":
            return replace(wishes, moves_hour=-1 if value == "any" else _number(value, "max-moves", 0, MOVES_MOST))
        case "together":
            if value not in ("on", "off"):
                raise UsageError(f"together is on or off, not {ascii(clean(value, 40))}.")
            return replace(wishes, together=value == "on")
    if value not in (*HINTS, "none"):
        raise UsageError(f"A hint is cpu, io or none, not {ascii(clean(value, 40))}.")
    return replace(wishes, hint="" if value == "none" else value)


def _list(text: str, nodes: Mapping[str, int]) -> str:
    unknown = [name for name in expand(text) if name not in nodes]
    if unknown:
        more = f" and {len(unknown) - 1} more" if len(unknown) > 1 else ""
        known = ", ".join(sorted(name for name in nodes if not name.isdecimal())[:20])
        raise UsageError(f"There is no node {unknown[0]!r}{more}.", f"Nodes here: {known}")
    return text


def _number(word: str, name: str, least: int, most: int) -> int:
    digits = word.removeprefix("-")
    if not (digits.isascii() and digits.isdecimal() and len(digits) < 8 and least <= int(word) <= most):
        raise UsageError(f"{name} is a whole number from {least} to {most}, not {ascii(clean(word, 40))}.")
    return int(word)
