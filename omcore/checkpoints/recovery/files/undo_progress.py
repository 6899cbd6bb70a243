"""How far an undo log has been undone, so that an interrupted restart can continue.  Blocking."""

from __future__ import annotations

import contextlib
import os
import struct

from omcore.common.writing import write_all
from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import Segment

Position = tuple[Segment, int]
"""A record's segment and its index there."""
_POSITION = struct.Struct("<4Q")


def read(directory: str) -> Position | None:
    """Return the position from which an interrupted or finished restart has undone all records; raises OSError."""
    try:
        with open(f"{directory}/{records.PROGRESS}", "rb") as file:
            generation, number, moves, index = _POSITION.unpack(file.read())
    except FileNotFoundError, struct.error:
        return None
    return (generation, number, moves), index


def write(directory: str, position: Position | None) -> None:
    """Store what `read` returns on the disk; raises OSError."""
    path = f"{directory}/{records.PROGRESS}"
    if position is None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
    else:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0) as file:
            write_all(file.fileno(), _POSITION.pack(*position[0], position[1]), 0)
            os.fsync(file.fileno())
    records.sync(directory)
