"""Receives the memory that is copied ahead (`ahead.py`) into one file, in which later rounds overwrite earlier ones."""

from __future__ import annotations

import os

from omcore.common import faults
from omcore.shim.ahead.protocol import STORE
from omcore.transfer.compression import Unpacker
from omcore.transfer.frames import DATA, PACKED, PATCH, PLACE, STORED, TransferConnection, TransferError
from omcore.transfer.image_files import Writer


def receive_store(link: TransferConnection, writer: Writer, first: bytes, max_bytes: int) -> None:
    """Receive all copy-ahead rounds; `first` is the PATCH frame that has already arrived.  Raises TransferError."""
    store, unpack = writer.open_scattered(STORE), Unpacker()
    faults.point("dest.ahead.first")
    kind, said = PATCH, first
    while kind == PATCH:
        data = memoryview(b"")
        while not data:  # empty frames are keepalives
            kind, plain = link.receive(DATA, PACKED)
            data = unpack(plain) if kind == PACKED else plain
        _patch(store, said, data, max_bytes)
        kind, plain = link.receive(PATCH, STORED)
        said = bytes(plain)
    if (size := int.from_bytes(said, "big")) > max_bytes:
        raise TransferError(f"{size} bytes are announced, {max_bytes} were agreed")
    writer.close_scattered(size)


def _patch(store: int, packed: bytes, data: memoryview, max_bytes: int) -> None:
    places = [] if len(packed) % PLACE.size else list(PLACE.iter_unpack(packed))
    if sum(length for _, length in places) != len(data) or any(sum(place) > max_bytes for place in places):
        raise TransferError("received memory with an invalid offset or length")
    for offset, length in places:
        if os.pwrite(store, data[:length], offset) != length:
            raise TransferError("no space is left for the images")
        data = data[length:]
