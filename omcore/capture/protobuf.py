"""As much of protobuf as CRIU's images need.  The library would cost each pod 30 ms and several MiB.  Pure.

A `Message` declares only the fields that we use, and keeps all others as they are.  So an edit is safe for the images
of any release of CRIU.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Any, Self

Fields = list[tuple[int, int | bytes]]
"""The numbers and values of a message's fields, in the order of their encoding."""

_VARINT, _WITH_LENGTH = 0, 2  # wire types


def fields(data: bytes) -> Fields:
    """Decode a message into varint and bytes fields; raises ValueError for others, or if it is cut off."""
    found: Fields = []
    at, end = 0, len(data)
    try:
        while at < end:
            tag, value = data[at], data[at + 1]
            if tag | value < 0x80:  # the usual case; a thread's registers are hundreds of fields, read in the freeze
                at += 2
            else:
                tag, at = _read_varint(data, at)
                value, at = _read_varint(data, at)
            if tag & 7 == _WITH_LENGTH:
                found.append((tag >> 3, data[at : at + value]))
                at += value
            elif tag & 7 == _VARINT:
                found.append((tag >> 3, value))
            else:
                raise ValueError("images: unexpected field")
    except IndexError:
        at = end + 1
    if at > end:
        raise ValueError("images: a message is cut off")
    return found


def first_number(data: bytes) -> int:
    """Return field 1 of a message, which CRIU writes first; raises ValueError unless that is a number."""
    with contextlib.suppress(IndexError):
        if data[0] == 1 << 3 | _VARINT:
            return _read_varint(data, 1)[0]
    raise ValueError("images: a message does not begin with its number")


def message(found: Iterable[tuple[int, int | bytes]]) -> bytes:
    """Encode fields as a message."""
    out = bytearray()
    for number, value in found:
        if isinstance(value, int):
            out += _varint(number << 3 | _VARINT) + _varint(value)
        else:
            out += _varint(number << 3 | _WITH_LENGTH) + _varint(len(value)) + value
    return bytes(out)


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the value of the varint at `at`, and its end."""
    value = shift = 0
    while True:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value, at


def _varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


class Message:
    """A message that is decoded from `data`, or made of named fields.  Its attributes may be set at any depth.

    A message inside it is decoded when it is first read.  Damaged data raises ValueError.
    """

    def __init__(self, data: bytes = b"", /, **named: object) -> None:
        self._data = data
        self._is_edited = False
        self._inner: list[Message] = []  # those that a caller has got, and may change
        self._values: dict[int, list[Any]] = {}
        for number, value in fields(data):
            self._values.setdefault(number, []).append(value)
        for name, given in named.items():
            vars(type(self))[name].__set__(self, given)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Message) and self.encode() == other.encode()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._values})"

    @property
    def is_changed(self) -> bool:
        """Whether a field at any depth has got another value since it was decoded."""
        return self._is_edited or any(inner.is_changed for inner in self._inner)

    def encode(self) -> bytes:
        """Return the message's bytes: the very same ones, unless it is changed."""
        if not self.is_changed:
            return self._data
        return message(
            (number, value.encode() if isinstance(value, Message) else value)
            for number in sorted(self._values)
            for value in self._values[number]
        )

    def copy(self) -> Self:
        """Return an equal message that may be changed on its own."""
        return type(self)(self.encode())

    def values[T: int | bytes | Message](self, number: int, kind: type[T]) -> list[T]:
        """Return all values of the field with this number.  The list is not the caller's to change."""
        found = self._values.get(number, [])
        for at, value in enumerate(found):
            if isinstance(value, kind):
                continue
            if not (issubclass(kind, Message) and isinstance(value, bytes)):
                raise ValueError(f"images: field {number} of {type(self).__name__} has another type")
            found[at] = kind(value)
            self._inner.append(found[at])
        return found

    def set_values[T: int | bytes | Message](self, number: int, values: list[T]) -> None:
        """Replace all values of the field with this number."""
        self._is_edited = self._is_edited or values != self._values.get(number, [])
        self._values[number] = values
        self._inner += (value for value in values if isinstance(value, Message))


class _Declared[T: "int | bytes | Message"]:
    def __init__(self, number: int, kind: type[T]) -> None:
        self._number = number
        self._kind = kind


class Required[T: int | bytes | Message](_Declared[T]):
    """A field whose absence raises KeyError."""

    def __get__(self, owner: Message, _: type) -> T:
        if not (found := owner.values(self._number, self._kind)):
            raise KeyError(f"field {self._number} of {type(owner).__name__}")
        return found[-1]

    def __set__(self, owner: Message, value: T) -> None:
        owner.set_values(self._number, [value])


class OrEmpty[T: int | bytes | Message](Required[T]):
    """A field that reads as 0, b"" or an empty message if it is absent.  A change of that message has no effect."""

    def __get__(self, owner: Message, _: type) -> T:
        found = owner.values(self._number, self._kind)
        return found[-1] if found else self._kind()


class OrNone[T: int | bytes | Message](_Declared[T]):
    """A field that is None if it is absent.  To set it to None removes it."""

    def __get__(self, owner: Message, _: type) -> T | None:
        found = owner.values(self._number, self._kind)
        return found[-1] if found else None

    def __set__(self, owner: Message, value: T | None) -> None:
        owner.set_values(self._number, [] if value is None else [value])


class Repeated[T: int | bytes | Message](_Declared[T]):
    """A field with any number of values.  To add or remove one, set the whole field."""

    def __get__(self, owner: Message, _: type) -> tuple[T, ...]:
        return tuple(owner.values(self._number, self._kind))

    def __set__(self, owner: Message, values: Iterable[T]) -> None:
        owner.set_values(self._number, list(values))
