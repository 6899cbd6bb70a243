"""Reads user-supplied files with a size limit, because they may be endless."""

from __future__ import annotations

from typing import BinaryIO

_PIECE = 1 << 20


def read_at_most(file: BinaryIO, most: int) -> bytes | None:
    """Return the file's contents, or None above `most` bytes. Reads in chunks to avoid allocating the whole limit."""
    data = bytearray()
    while piece := file.read(_PIECE):
        data += piece
        if len(data) > most:
            return None
        if len(piece) < _PIECE:  # a terminal reports EOF only once
            break
    return bytes(data)
