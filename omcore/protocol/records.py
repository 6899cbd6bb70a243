"""Stores msgspec Structs in the encoding of `frames.pack`, and checks them when they are read.

A reader ignores the fields that it does not know, and gives a missing one its default.
"""

from __future__ import annotations

from typing import Any

import msgspec

from omcore.protocol import frames


def plain(record: object) -> Any:
    """Return a record as the lists and dictionaries that `frames.pack` takes."""
    return msgspec.to_builtins(record, builtin_types=(bytes, bytearray, memoryview), str_keys=True)


def convert[T](value: object, kind: type[T]) -> T:
    """Return the record for a value from `frames.unpack`; raises FrameError if it has another shape."""
    try:
        return msgspec.convert(value, kind, builtin_types=(bytes,), str_keys=True)
    except msgspec.ValidationError as error:
        raise frames.FrameError(str(error)) from error


def prepare(kind: object) -> None:
    """Have msgspec analyse a type and a record's subclasses before pods are forked, and not while a job is frozen."""
    msgspec.msgpack.Decoder(kind)
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        for other in kind.__subclasses__():
            prepare(other)


def pack(record: object) -> bytes:
    """Encode a record."""
    return frames.pack(plain(record))


def unpack[T](data: bytes, kind: type[T]) -> T:
    """Decode a record; raises FrameError."""
    return convert(frames.unpack(data), kind)
