"""How typed messages become bytes and back: one kind byte, then the message as MessagePack.

A `Codec` is a closed table of kinds; whatever is not in it, too long, or of another shape raises
`RemoteProtocolError` and changes nothing.  Nodes (over ZeroMQ) and front ends (over the control socket) each have a
table of their own.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import Any

import msgspec

from omcore.common import raw_text, stored
from omcore.errors import LocalProtocolError, RemoteProtocolError

PROTO = 2
"""Version of everything between nodes, and between engine and front ends.  It is part of a release.

New messages and new fields need no new version.
"""

MAX_PEER_BYTES = 256 * 1024
MAX_CONTROL_BYTES = 4 * 1024 * 1024
CHUNK = 64 * 1024
"""The piece in which kept output is stored and asked for.  A running job's streams travel in `frames.BULK`."""


_MAYBE_NOT_FINITE = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]|\xca[\x7f\xff][\x80-\xff]")
"""Matches the start of NaN or infinity in MessagePack.  Bytes and text can match too, so a hit needs a full check."""
_NOT_OF_THAT_SHAPE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


def _finite(value: object) -> None:
    """Refuse NaN and infinity, however deep: they poison every comparison that follows."""
    if isinstance(value, float):
        if not math.isfinite(value):
            raise RemoteProtocolError("a number that is not finite")
    elif isinstance(value, (tuple, list, set, frozenset)):
        for item in value:
            _finite(item)
    elif isinstance(value, dict):
        for key, item in value.items():
            _finite(key)
            _finite(item)
    elif isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            _finite(getattr(value, name))


def _checked[T](value: T, data: bytes | memoryview) -> T:
    """Return a decoded value, checking it for NaN and infinity only if `data` may contain them."""
    carries_bytes = isinstance(getattr(value, "data", None), bytes)  # searching them costs far more than the check
    if carries_bytes or _MAYBE_NOT_FINITE.search(data):
        _finite(value)
    return value


class Codec:
    """A closed table from kind byte to message type."""

    def __init__(self, kinds: Mapping[int, type], limit: int) -> None:
        self.kinds = dict(kinds)
        self._decoders: dict[int, msgspec.msgpack.Decoder[Any]] = {}  # lazy: creating all takes a tenth of startup
        self._numbers = {kind: number for number, kind in kinds.items()}
        self._encoder = msgspec.msgpack.Encoder()
        self._limit = limit

    def number(self, kind: type) -> int:
        """Return the kind byte of a message type."""
        return self._numbers[kind]

    def encode(self, message: object) -> bytes:
        """Encode a message; raises `LocalProtocolError` if its type is unknown or it exceeds the size limit."""
        try:
            number = self._numbers[type(message)]
        except KeyError:
            raise LocalProtocolError(f"{type(message).__name__} is not in this table") from None
        try:
            names_files = getattr(message, "names_files", False)
            data = bytes((number,)) + (pack(message) if names_files else self._encoder.encode(message))
        except (UnicodeEncodeError, OverflowError) as error:
            raise LocalProtocolError(f"{type(message).__name__} cannot be sent: {error}") from error
        if len(data) > self._limit:
            raise LocalProtocolError(f"{type(message).__name__} of {len(data)} bytes is over the limit")
        return data

    def decode(self, data: bytes | memoryview) -> Any:
        """Decode a message; raises `RemoteProtocolError` if `data` is invalid."""
        if not 1 <= len(data) <= self._limit:
            raise RemoteProtocolError(f"a message of {len(data)} bytes")
        kind = self.kinds.get(data[0])
        if kind is None:
            raise RemoteProtocolError(f"unknown kind {data[0]}")
        if getattr(kind, "names_files", False):
            return unpack(memoryview(data)[1:], kind)
        decoder = self._decoders.get(data[0])
        if decoder is None:
            decoder = self._decoders[data[0]] = msgspec.msgpack.Decoder(kind)
        try:
            message = decoder.decode(memoryview(data)[1:])
        except _NOT_OF_THAT_SHAPE as error:
            raise RemoteProtocolError(f"kind {data[0]}: {error}") from error
        return _checked(message, data)


def pack(value: object) -> bytes:
    """Encode a plain value (record, journal payload) as MessagePack; file names may have any encoding."""
    try:
        data = msgspec.msgpack.encode(value)
    except UnicodeEncodeError:
        data = b""
    if data and not raw_text.IN_UTF8.search(data):
        return data
    return msgspec.msgpack.encode(
        raw_text.in_every_string(msgspec.to_builtins(value, builtin_types=(bytes,)), raw_text.carried)
    )


def unpack[T](data: bytes | memoryview, kind: type[T]) -> T:
    """Decode the output of `pack`; raises `RemoteProtocolError` if it is not a `kind`."""
    try:
        if not raw_text.IN_UTF8.search(data):
            return _checked(msgspec.msgpack.decode(data, type=kind), data)
        plain = raw_text.in_every_string(msgspec.msgpack.decode(data), raw_text.restored)
        return _checked(msgspec.convert(plain, kind), data)
    except _NOT_OF_THAT_SHAPE as error:
        raise RemoteProtocolError(str(error)) from error


def to_json(value: object) -> bytes:
    """Encode a value as indented JSON, for human-readable records."""
    return stored.as_json(value)


def from_json[T](data: bytes, kind: type[T]) -> T:
    """Decode the output of `to_json`; raises `RemoteProtocolError` if it is not a `kind`."""
    try:
        return stored.of_json(data, kind)
    except _NOT_OF_THAT_SHAPE as error:
        raise RemoteProtocolError(str(error)) from error
