"""The rows and entries of our own image files, as records that `protocol/records.py` converts.

Checkpoints and saved files outlive releases, and a running job keeps the shim that started it.  So a record keeps the
order and the types of its fields for good.  `omcore/migrations` fills in what an older file lacks.
"""

from __future__ import annotations

from types import UnionType
from typing import Annotated, Any

import msgspec

from omcore.protocol import frames, records

Unsigned = Annotated[int, msgspec.Meta(ge=0)]
"""Addresses and masks use all 64 bits.  msgspec cannot state that limit, so `RelayEntry` checks it."""


class Row(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A record that is stored as the list of its fields."""


class FileRow(Row):
    """A row about one descriptor of one process."""

    pid: Unsigned
    fd: Unsigned


def typed[T](value: object, kind: type[T], what: str) -> T:
    """Check and convert an unpacked value; raises ValueError, which says that `what` is damaged."""
    try:
        return records.convert(value, kind)
    except frames.FrameError as error:
        raise ValueError(f"{what} is damaged: {error}") from error


class RelayEntry[T]:
    """The key and the type of one entry of relay.img."""

    def __init__(self, key: str, kind: type[T] | UnionType) -> None:
        self.key = key
        self._kind: Any = kind
        records.prepare(kind)

    def write(self, saved: dict[str, Any], value: T) -> None:
        """Set this entry among those of relay.img."""
        saved[self.key] = records.plain(value)

    def read(self, saved: dict[str, Any]) -> T:
        """Return this entry of relay.img; raises ValueError."""
        value, what = saved.get(self.key), f'the entry "{self.key}" of relay.img'
        if _is_too_wide(value):
            raise ValueError(f"{what} is damaged: a number has more than 64 bits")
        found: T = typed(value, self._kind, what)
        return found


class OptionalEntry[T](RelayEntry[T | None]):
    """An entry of relay.img that few jobs need.  For the others it is absent or an empty table, and reads as None."""

    def __init__(self, key: str, kind: type[T]) -> None:
        super().__init__(key, kind)

    def write(self, saved: dict[str, Any], value: T | None) -> None:
        """Set this entry among those of relay.img."""
        saved[self.key] = {} if value is None else records.plain(value)

    def read(self, saved: dict[str, Any]) -> T | None:
        """Return this entry of relay.img; raises ValueError."""
        return super().read(saved) if saved.get(self.key) else None


def _is_too_wide(value: object) -> bool:
    if isinstance(value, int):
        return value >= 1 << 64
    if isinstance(value, dict):
        return any(map(_is_too_wide, value.values()))
    return isinstance(value, list) and any(map(_is_too_wide, value))
