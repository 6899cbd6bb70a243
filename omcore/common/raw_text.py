"""Escapes file names and arguments that are not valid UTF-8, so that messages and stored files can carry them.

Python represents undecodable bytes as surrogates, which UTF-8 cannot encode.  Each is sent as one of Unicode's last
private-use characters; a name that really contains such a character is also escaped byte by byte.
"""

from __future__ import annotations

import re
from collections.abc import Callable

_FIRST = 0x10FF00  # plus the byte, which is 0x80 at least
_TO_CARRY = re.compile("[\udc80-\udcff\U0010ff80-\U0010ffff]")
_CARRIED = re.compile("[\U0010ff80-\U0010ffff]+")
IN_UTF8 = re.compile(rb"\xf4\x8f[\xbe\xbf]")
"""How these characters begin in UTF-8."""


def in_every_string(value: object, change: Callable[[str], str]) -> object:
    """Return a copy of a plain value with `change` applied to every string in it."""
    if isinstance(value, str):
        return change(value)
    if isinstance(value, (list, tuple)):
        return [in_every_string(item, change) for item in value]
    if isinstance(value, dict):
        return {in_every_string(key, change): in_every_string(item, change) for key, item in value.items()}
    return value


def carried(text: str) -> str:
    """Escape surrogates so that the text can be encoded as UTF-8."""
    return _TO_CARRY.sub(lambda found: _as_characters(found[0]), text)


def _as_characters(char: str) -> str:
    return "".join(chr(_FIRST + byte) for byte in char.encode("utf-8", "surrogateescape"))


def restored(text: str) -> str:
    """Turn the private-use characters of a received string back into the undecodable bytes that they stand for."""
    return _CARRIED.sub(
        lambda found: bytes(ord(char) & 0xFF for char in found[0]).decode("utf-8", "surrogateescape"), text
    )
