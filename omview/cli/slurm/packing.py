"""As much of MessagePack as the engine's requests need.  Importing msgspec takes twice as long as Python's start."""

from __future__ import annotations

from struct import Struct, pack

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_CONSTANTS = {0xC0: None, 0xC2: False, 0xC3: True}
_NUMBERS = {code: Struct(f">{letter}") for code, letter in enumerate("fdBHIQbhiq", 0xCA)}
_BYTES, _TEXT, _ARRAY, _MAP = range(4)
_SIZED = {
    code: (kind, Struct(f">{letter}"))
    for kind, first, letters in ((_BYTES, 0xC4, "BHI"), (_TEXT, 0xD9, "BHI"), (_ARRAY, 0xDC, "HI"), (_MAP, 0xDE, "HI"))
    for code, letter in enumerate(letters, first)
}


def packed(value: object) -> bytes:
    """Encode None, truth values, numbers, text, bytes, and lists and dictionaries of those."""
    if value is None:
        return b"\xc0"
    if isinstance(value, bool):
        return b"\xc3" if value else b"\xc2"
    if isinstance(value, int):
        return bytes([value]) if 0 <= value < 0x80 else _integer(value)
    if isinstance(value, float):
        return pack(">Bd", 0xCB, value)
    if isinstance(value, str):
        data = _utf8(value)
        return pack(">BI", 0xDB, len(data)) + data
    if isinstance(value, bytes):
        return pack(">BI", 0xC6, len(value)) + value
    if isinstance(value, dict):
        return pack(">BI", 0xDF, len(value)) + b"".join(packed(key) + packed(item) for key, item in value.items())
    assert isinstance(value, list | tuple)
    return pack(">BI", 0xDD, len(value)) + b"".join(map(packed, value))


def _integer(value: int) -> bytes:
    if value < 0:
        return pack(">Bq", 0xD3, value)
    return pack(">BI", 0xCE, value) if value < 1 << 32 else pack(">BQ", 0xCF, value)


def _utf8(text: str) -> bytes:
    if text.isascii():
        return text.encode()
    from omcore.common.raw_text import carried

    return carried(text).encode()


def unpacked(data: bytes) -> Any:
    """Decode one value.  `data` comes from an engine whose user has been checked."""
    return _read(data, 0)[0]


def _read(data: bytes, at: int) -> tuple[Any, int]:
    """Return the value that begins at an offset, and the offset after it."""
    code = data[at]
    at += 1
    if code < 0x80:
        return code, at
    if 0xA0 <= code < 0xC0:
        return data[at : at + code - 0xA0].decode(), at + code - 0xA0
    if code in _NUMBERS:
        return _NUMBERS[code].unpack_from(data, at)[0], at + _NUMBERS[code].size
    if code >= 0xE0:
        return code - 0x100, at
    if code in _CONSTANTS:
        return _CONSTANTS[code], at
    if code < 0xA0:
        return _read_sized(data, at, _MAP if code < 0x90 else _ARRAY, code & 0xF)
    kind, head = _SIZED[code]
    return _read_sized(data, at + head.size, kind, head.unpack_from(data, at)[0])


def _read_sized(data: bytes, at: int, kind: int, size: int) -> tuple[Any, int]:
    if kind in (_BYTES, _TEXT):
        piece = data[at : at + size]
        return piece.decode() if kind == _TEXT else piece, at + size
    items = []
    for _ in range(size * 2 if kind == _MAP else size):
        item, at = _read(data, at)
        items.append(item)
    return dict(zip(items[::2], items[1::2], strict=True)) if kind == _MAP else items, at
