"""Parses the arguments of `omview node NODE ...` into node settings, and rejects contradictions.  Pure.

    balance on   together on   stay on   lstay off   block on   quiet off
    speed 1.5   speed auto   max-guests 3   max-guests auto
    price 3:0.25:110   price auto   lend idle   lend 19:00-07:00   lend always   alias ash   alias none

The old words `nostay`, `nolstay`, `noblock` and `noquiet` mean the same as `... off`.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from math import isfinite
from typing import Any

from omcore.common.text import clean
from omcore.errors import UsageError
from omcore.language.node_names import is_alias
from omcore.types import NodeSettings, replace
from omcore.types.balance import Price

FLAGS = ("balance", "together", "stay", "lstay", "block", "quiet")
SPEED_LEAST, SPEED_MOST = 0.01, 1000.0
GUESTS_MOST = 4096
PRICES_MOST = 4096
ALIASES_MOST = 4
MOST_WORDS, MOST_CHARS = 32, 64
HINT = (
    "balance|together|stay|lstay|block|quiet on|off, speed N|auto, max-guests N|auto, price NUMBER:S:MB|auto, "
    "lend idle|19:00-07:00|always"
)
IDLE = "idle"
_TIME = r"([01]?[0-9]|2[0-3]|24(?!:(?!00)))(?::([0-5][0-9]))?"
_DAY = 24 * 60


def changed(settings: NodeSettings, words: Sequence[str]) -> NodeSettings:
    """Return a node's settings with the arguments applied.  Raises `UsageError` for unknown or contradictory ones."""
    if len(words) > MOST_WORDS or any(len(word) > MOST_CHARS for word in words):
        raise UsageError("The list of settings is too long.", HINT)
    wishes: dict[str, str] = {}
    for name, value in _pairs(words):
        if wishes.setdefault(name, value) != value:
            raise UsageError(f"{name} cannot be both {wishes[name]} and {value}.", "Choose one.")
    for name, value in wishes.items():
        settings = _with(settings, name, value)
    return settings


def how_to_open(name: str, settings: NodeSettings) -> str:
    """Return the command that lets guests come to a node again."""
    if settings.drain:
        return f"omview undrain {name}"
    if settings.isolated:
        return f"omview node {name} rejoin"
    if settings.reclaimed and not settings.block:
        return f"omview node {name} lend always"
    return f"omview node {name} {'block off' if settings.block else 'max-guests auto'}"


def checked(settings: NodeSettings) -> bool:
    """Return True if settings received from another node are within the allowed limits."""
    speed = settings.speed
    if not isfinite(speed) or (speed and not SPEED_LEAST <= speed <= SPEED_MOST):
        return False
    if len(settings.aliases) > ALIASES_MOST or not all(map(is_alias, settings.aliases)):
        return False
    if settings.lend not in ("", IDLE) and _hours(settings.lend) is None:
        return False
    return -1 <= settings.guests_most <= GUESTS_MOST and all(map(_possible, settings.prices))


def is_within(hours: str, minute: int) -> bool:
    """Return True if a minute of the day is within hours such as "19:00-07:00"."""
    begin, end = _hours(hours) or (0, 0)
    return (minute - begin) % _DAY < (end - begin) % _DAY


def _hours(word: str) -> tuple[int, int] | None:
    if not (found := re.fullmatch(f"{_TIME}-{_TIME}", word)):
        return None
    begin, end = ((int(found[at]) * 60 + int(found[at + 1] or 0)) % _DAY for at in (1, 3))
    return (begin, end) if begin != end else None


def _lend(word: str) -> str:
    if word in (IDLE, "always"):
        return IDLE if word == IDLE else ""
    if (hours := _hours(word)) is None:
        text = f"lend takes idle, always, or two different times such as 19:00-07:00, not {_shown(word)}."
        raise UsageError(text, "To take no guests at all: block on")
    return "-".join(f"{minute // 60:02}:{minute % 60:02}" for minute in hours)


def _pairs(words: Sequence[str]) -> list[tuple[str, str]]:
    if not words:
        raise UsageError("No setting was given.", HINT)
    pairs, rest = [], list(words)
    while rest:
        name = rest.pop(0)
        if name.removeprefix("no") in FLAGS and name not in FLAGS:
            pairs.append((name.removeprefix("no"), "off"))
        elif name not in (*FLAGS, "speed", "max-guests", "price", "lend", "alias"):
            raise UsageError(f"A node has no setting {_shown(name)}.", HINT)
        elif not rest:
            raise UsageError(f"{name} needs a value.", HINT)
        else:
            pairs.append((name, rest.pop(0)))
    return pairs


def _with(settings: NodeSettings, name: str, value: str) -> NodeSettings:
    match name:
        case "speed":
            return replace(settings, speed=0.0 if value == "auto" else _speed(value))
        case "max-guests":
            return replace(settings, guests_most=-1 if value == "auto" else _guests(value))
        case "lend":
            lend = _lend(value)
            return replace(settings, lend=lend, reclaimed=settings.reclaimed and bool(lend))
        case "alias":
            if value != "none" and not is_alias(value):
                raise UsageError(f"A node cannot be called {_shown(value)}.", "Use letters, digits, '.' and '-'.")
            others = (one for one in settings.aliases if one != value)
            return replace(settings, aliases=() if value == "none" else (*others, value)[-ALIASES_MOST:])
        case "price":
            return replace(settings, prices=() if value == "auto" else _priced(settings.prices, value))
    if value not in ("on", "off"):
        raise UsageError(f"{name} is on or off, not {_shown(value)}.")
    flag: dict[str, Any] = {name: value == "on"}  # each of FLAGS is the name of a field
    return replace(settings, **flag)


def _speed(word: str) -> float:
    try:
        speed = float(word)
    except ValueError:
        speed = 0.0
    if not (isfinite(speed) and SPEED_LEAST <= speed <= SPEED_MOST):
        raise UsageError(
            f"A speed is a number from {SPEED_LEAST:g} to {SPEED_MOST:g}, not {_shown(word)}.",
            "1 is the standard core; auto: as measured",
        )
    return speed


def _priced(prices: tuple[Price, ...], word: str) -> tuple[Price, ...]:
    try:
        node, fixed_s, megabytes = word.split(":")
        price = Price(int(node), float(fixed_s), float(megabytes) * 1e6)
    except ValueError:
        price = None
    if price is None or not _possible(price):
        text = f"A price is a node's number, seconds, and MB a second, as in 3:0.25:110, not {_shown(word)}."
        raise UsageError(text, "omview classic tune measures them")
    return (*(old for old in prices if old.node != price.node), price)[-PRICES_MOST:]


def _possible(price: Price) -> bool:
    return 0 < price.node < 1 << 32 and 0 <= price.fixed_s <= 3600 and 1e3 <= price.rate_bps <= 1e12


def _guests(word: str) -> int:
    if not (word.isascii() and word.isdecimal() and len(word) < 20) or int(word) > GUESTS_MOST:
        raise UsageError(
            f"max-guests is a whole number from 0 to {GUESTS_MOST}, not {_shown(word)}.",
            "auto: as its config.toml says",
        )
    return int(word)


def _shown(word: str) -> str:
    return ascii(clean(word, MOST_CHARS))
