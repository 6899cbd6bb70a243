"""The dynamic symbols of an ELF file of 64 bits, little endian.  All functions raise ValueError for a damaged one."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable

Read = Callable[[int, int], bytes]  # offset, size

_HEADER, _SECTION, _SYMBOL = struct.Struct("<40xQ12xH2x"), struct.Struct("<4xI16xQQI20x"), struct.Struct("<I4xQ8x")
_DYNAMIC_SYMBOLS, _MOST_BYTES = 11, 16 << 20


def names(read: Read) -> bytes:
    """Return the names of an ELF file's symbols and libraries, each terminated by NUL."""
    return _section(read, linked=True)


def symbols(read: Read) -> dict[bytes, int]:
    """Return the address of each symbol, from the start of the file."""
    text, table = names(read), _section(read, linked=False)
    rows = _SYMBOL.iter_unpack(table[: len(table) - len(table) % _SYMBOL.size])
    return {text[name : text.index(0, name)]: address for name, address in rows}


def places(read: Read, wanted: Iterable[bytes]) -> dict[bytes, list[tuple[int, int]]]:
    """Return, for each version of the wanted symbols, the file offset of its address field and that address.

    This holds for a library whose table of symbols is in its first segment.
    """
    text, (start, size) = names(read), _span(read, linked=False)
    starts = {}
    for word in wanted:
        at = -1
        while (at := text.find(word + b"\0", at + 1)) >= 0:  # a name may be the end of a longer one
            starts[at] = word
    found: dict[bytes, list[tuple[int, int]]] = {}
    for index, (name, address) in enumerate(_SYMBOL.iter_unpack(read(start, size - size % _SYMBOL.size))):
        if name in starts:
            found.setdefault(starts[name], []).append((start + index * _SYMBOL.size + 8, address))
    return found


def _section(read: Read, linked: bool) -> bytes:
    start, size = _span(read, linked)
    try:
        return read(start, size)
    except OverflowError as error:
        raise ValueError("its table of sections is damaged") from error


def _span(read: Read, linked: bool) -> tuple[int, int]:
    try:
        table, count = _HEADER.unpack(read(0, _HEADER.size))
        sections = list(_SECTION.iter_unpack(read(table, count * _SECTION.size)))
        found = [sections[one[3]] if linked else one for one in sections if one[0] == _DYNAMIC_SYMBOLS]
        return (found[0][1], min(found[0][2], _MOST_BYTES)) if found else (0, 0)
    except (struct.error, IndexError, OverflowError) as error:
        raise ValueError("its table of sections is damaged") from error
