"""The destination's side of an image stream, inside a transfer worker."""

from __future__ import annotations

import base64
import hmac
import os
import signal
import struct
import time
from typing import Any

from omcore.common import faults
from omcore.shim.ahead.protocol import STORE
from omcore.transfer import compression
from omcore.transfer.connect import Lines, listen, listen_for_pod, wait_for_caller
from omcore.transfer.frames import (
    DATA,
    DONE,
    END,
    GROWING,
    GROWN,
    MANIFEST,
    PACKED,
    PATCH,
    PLACE,
    READY,
    STORED,
    TO_SOURCE,
    Frames,
    TransferConnection,
    TransferError,
)
from omcore.transfer.image_files import Writer, check_manifest, open_directory
from omcore.transfer.memory_file import MemoryFile
from omcore.transfer.preallocation import TAKE_S, Ballast, Room
from omcore.transfer.reports import Progress, Say


def receive(task: dict[str, Any], lines: Lines, say: Say) -> None:
    """Receive one transfer; `fork_server.py` lists the fields of the task."""
    transfer, secret = bytes.fromhex(task["transfer"]), bytes.fromhex(task["key"])
    directory = open_directory(task["directory"])
    with listen(task, say) as listener:
        memory = None if task["free_bytes"] is None else MemoryFile(task["free_bytes"])
        room = Room(directory, 0 if memory else min(task["room_bytes"], task["max_bytes"]))
        writer = Writer(directory, task["max_bytes"], room, memory)
        caller, back = wait_for_caller(listener, transfer, secret, task["wait_s"], lines)
        listener.close()
        with caller:
            link = TransferConnection(caller, Frames(secret, transfer, TO_SOURCE), back, task["idle_s"])
            ready = time.monotonic() + TAKE_S
            ballast = Ballast()
            ballast.take(task["ballast_bytes"], TAKE_S, anyway=task["ahead"])  # the rounds use up free memory
            room.wait(max(0.0, ready - time.monotonic()))
            link.send(READY, compression.NAME if compression.known() else b"")
            say("connected")
            try:
                try:
                    total, extra, digest = _receive_files(link, writer, task, say)
                finally:
                    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # the images are the engine's now, or are deleted
            except BaseException:  # also when cancelled by signal: no image is ever left behind
                writer.remove()
                raise
            for_pod = listen_for_pod(directory) if memory else None
            os.close(directory)
            files = list(writer.sizes.items())
            say("sealed", bytes=total, files=files, digest=digest.hex(), extra=base64.b64encode(extra).decode())
            link.send(DONE)
            ballast.drop()  # now the restore takes it
            if memory and for_pod:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)  # after a rollback no shim comes
                memory.hand_over(for_pod, writer.sizes)


def _receive_files(
    link: TransferConnection, writer: Writer, task: dict[str, Any], say: Say
) -> tuple[int, bytes, bytes]:
    progress = Progress("dest.recv", task["room_bytes"], say)
    listed = False  # the manifest has come
    patient = True
    while True:
        digest = link.back.digest.digest()  # before END, whose own tag is not part of it
        if listed:
            kinds: tuple[int, ...] = (DATA, PACKED, END)
        elif writer.growing:
            kinds = (DATA, PACKED, GROWN)
        else:
            kinds = (DATA, GROWING, MANIFEST, *([PATCH] if patient and task["ahead"] else []))
        kind, plain = link.receive(*kinds)
        if patient:  # the source has started, and sends continuously from now on
            patient = False
            link.patience(task["stall_s"])
        if kind == DATA:
            writer.write(plain)
        elif kind == PACKED:
            writer.write(compression.unpack(plain))
        elif kind == PATCH:
            receive_store(link, writer, bytes(plain), task["max_bytes"])
        elif kind == GROWING:
            writer.grow(bytes(plain).decode("ascii", "replace"))
        elif kind == GROWN:
            writer.grown(int.from_bytes(plain, "big"))
        elif kind == MANIFEST:
            files = check_manifest(bytes(plain), task["max_bytes"])
            writer.expect(files)
            progress.known(writer.total + sum(size for _, size in files))
            listed = True
        else:
            break
        progress.tell(writer.total)
    total = struct.unpack_from(">Q", plain)[0] if len(plain) >= 40 else -1
    if total != writer.total or not writer.whole() or not hmac.compare_digest(bytes(plain[8:40]), digest):
        raise TransferError("the stream ended before all images were here")
    writer.close()
    return total, bytes(plain[40:]), digest


def receive_store(link: TransferConnection, writer: Writer, first: bytes, max_bytes: int) -> None:
    """Receive the memory that is copied ahead into one file, in which later rounds overwrite earlier ones.

    `first` is the PATCH frame that has already arrived.  Raises TransferError.
    """
    store = writer.open_scattered(STORE)
    faults.point("dest.ahead.first")
    kind, said = PATCH, first
    while kind == PATCH:
        data = memoryview(b"")
        while not data:  # empty frames are keepalives
            kind, plain = link.receive(DATA, PACKED)
            data = compression.unpack(plain) if kind == PACKED else plain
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
