"""Names of files and words of commands that are no UTF-8, carried in messages whose text is.

Python has bytes of another encoding as characters that UTF-8 does not know (surrogates).  On the way each of them is
one of the last private characters of Unicode; a name that really has such a character is carried byte by byte, too.
"""

from __future__ import annotations

import re

_FIRST = 0x10FF00  # plus the byte, which is 0x80 at least
_TO_CARRY = re.compile("[\udc80-\udcff\U0010ff80-\U0010ffff]")
_CARRIED = re.compile("[\U0010ff80-\U0010ffff]+")


def carried(text: str) -> str:
    """Text that UTF-8 can hold."""
    return _TO_CARRY.sub(lambda found: _as_characters(found[0]), text)


def _as_characters(char: str) -> str:
    return "".join(chr(_FIRST + byte) for byte in char.encode("utf-8", "surrogateescape"))


def restored(text: str) -> str:
    """What `carried` was given."""
    return _CARRIED.sub(
        lambda found: bytes(ord(char) & 0xFF for char in found[0]).decode("utf-8", "surrogateescape"), text
    )
