"""Files that outlive a version of omview.  A newer or damaged one is renamed, and the user is warned."""

from __future__ import annotations

import logging
import os
import time
from pathlib import Path

import msgspec

from omcore.common import raw_text
from omcore.errors import OmError

log = logging.getLogger(__name__)

FORMAT = 1
"""The file format version.  Raise it only if an older omview would misread a file, not for a field with a default."""
DAMAGED, NEWER = "damaged", "newer"
REASONS = {DAMAGED: "is damaged", NEWER: "was written by a newer omview"}


class Unreadable(OmError):
    """A file that this version cannot use; `text` is one of the keys of `REASONS`."""


class _Mark(msgspec.Struct):
    format: int = 1  # the first versions wrote no mark


def as_json(value: object) -> bytes:
    """Return a value as indented JSON.  File names in it may have any encoding."""
    try:
        data = msgspec.json.encode(value)
    except UnicodeEncodeError:
        data = b""
    if not data or raw_text.IN_UTF8.search(data):
        data = msgspec.json.encode(raw_text.in_every_string(msgspec.to_builtins(value), raw_text.carried))
    return msgspec.json.format(data, indent=1)


def of_json[T](data: bytes, kind: type[T]) -> T:
    """Parse what `as_json` has written; raises as `msgspec.json.decode` does."""
    if not raw_text.IN_UTF8.search(data):
        return msgspec.json.decode(data, type=kind)
    return msgspec.convert(raw_text.in_every_string(msgspec.json.decode(data), raw_text.restored), kind, str_keys=True)


def encode(value: object) -> bytes:
    """Return a Struct or dict as JSON with the format version."""
    return as_json({"format": FORMAT, **msgspec.to_builtins(value)})


def decode[T](data: bytes, kind: type[T]) -> T:
    """Parse versioned JSON written by `encode`.  Raises Unreadable if it is damaged or too new."""
    try:
        if msgspec.json.decode(data, type=_Mark).format > FORMAT:
            raise Unreadable(NEWER)
        return of_json(data, kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Unreadable(DAMAGED) from error


def read[T](path: Path, kind: type[T]) -> T | None:
    """Read a versioned JSON file.  Return None if it is missing, or after renaming it if it is damaged or too new."""
    try:
        return decode(path.read_bytes(), kind)
    except FileNotFoundError, NotADirectoryError:
        pass
    except (OSError, Unreadable) as error:
        put_aside(path, error.text if isinstance(error, Unreadable) else DAMAGED)
    return None


def replace_file(path: Path, data: bytes, *, sync: bool, mode: int = 0o600) -> None:
    """Write a file completely or not at all; raises OSError.

    With `sync` the content is on the disk before it gets its name.  The umask applies to `mode`.  Only one process may
    write a path at a time, because the temporary name is always PATH.new.
    """
    temporary = path.with_name(path.name + ".new")
    with open(temporary, "wb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
        file.write(data)
        if sync:
            file.flush()
            os.fdatasync(file.fileno())
    os.replace(temporary, path)


def put_aside(path: Path, reason: str) -> None:
    """Rename a file to NAME.TIME.REASON, so that nothing overwrites it."""
    try:
        path.rename(f"{path}.{time.strftime('%Y%m%d-%H%M%S')}.{reason}")
    except OSError as error:
        log.error("not put aside path=%s reason=%s error=%s", path, reason, error)


def warnings(directory: Path) -> tuple[str, ...]:
    """Return a warning for each file that was renamed as damaged or too new, until somebody deletes it."""
    try:
        names = sorted(os.listdir(directory))
    except OSError:
        return ()
    return tuple(
        f"{name.rsplit('.', 2)[0]} {why} and was replaced. Look at the old one, or delete it: {directory / name}"
        for name in names
        if (why := REASONS.get(name.rpartition(".")[2]))
    )
