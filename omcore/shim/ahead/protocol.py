"""The protocol between a shim and a transfer worker for the rounds of copying ahead.

The worker asks and the shim answers.  Each message is a memory file passed over the socket, so the shim never waits for
the worker, however long a message is.

    {"op": "round"}           {"runs", "pids"} and the memory of each PID: copy these runs
    {"op": "left"}            {"left", "all"}: bytes that another round would copy, and that can be copied at all
    {"op": "done", "unread"}  the same; all runs but these are in the store

The answer {"no": reason} ends the rounds, and so does hanging up.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator
from typing import Any

from omcore.host.linux import syscalls
from omcore.protocol.frames import pack, unpack

STORE = "ahead.img"
ROUNDS_SOCKET = "ahead.sock"
"""Where the shim listens: among the images, because a user's worker may not enter the pod's directory."""
MEMORY_SOCKET = "memory.sock"
"""Where the workers of a streamed move listen: one for the pages of CRIU's dump, the other to hand them to a shim."""
MOST_PROCESSES = 64
_RUN = struct.Struct("<4Q")

Run = tuple[int, int, int, int]
"""PID, address, length, and offset in the store."""


def pack_runs(runs: Iterable[Run]) -> bytes:
    """Encode runs: page ranges as (PID, address, length, offset in `ahead.img`)."""
    return b"".join(_RUN.pack(*run) for run in runs)


def unpack_runs(data: bytes) -> list[Run]:
    """Decode page ranges into (PID, address, length, offset in `ahead.img`); raises ValueError."""
    if not isinstance(data, bytes) or len(data) % _RUN.size:
        raise ValueError("the list of pages that were copied ahead is damaged")
    return list(_RUN.iter_unpack(data))


def batches(runs: Iterable[Run], most: int) -> Iterator[list[Run]]:
    """Split and group page ranges into batches of `most` bytes; the last may be shorter."""
    batch: list[Run] = []
    room = most
    for pid, address, length, offset in runs:
        while length:
            count = min(length, room)
            batch.append((pid, address, count, offset))
            address, length, offset, room = address + count, length - count, offset + count, room - count
            if not room:
                yield batch
                batch, room = [], most
    if batch:
        yield batch


def tell(line: int, message: dict[str, Any], files: Iterable[int] = ()) -> None:
    """Send a message with descriptors; raises OSError."""
    with open(os.memfd_create("omview-ahead"), "wb") as file:
        file.write(pack(message))
        file.flush()
        syscalls.send_fds(line, [file.fileno(), *files])


def hear(line: int) -> tuple[dict[str, Any], list[int]]:
    """Receive a message and its descriptors, which the caller closes; raises OSError or ValueError."""
    files = syscalls.receive_fds(line, 1 + MOST_PROCESSES)
    if not files:
        raise ConnectionResetError("the other end has hung up")
    with open(files[0], "rb") as file:
        file.seek(0)
        return unpack(file.read()), files[1:]
