"""Reads a file that the user names, which may have no end."""

from __future__ import annotations

from typing import BinaryIO

_PIECE = 1 << 20


def read_at_most(file: BinaryIO, most: int) -> bytes | None:
    """Return all of it, or None if it is larger.  One large read would reserve the whole limit, also for a line."""
    data = bytearray()
    while piece := file.read(_PIECE):
        data += piece
        if len(data) > most:
            return None
        if len(piece) < _PIECE:  # a terminal gives its end only once
            break
    return bytes(data)
