"""The protocol between a shim and a transfer worker for the rounds of copying ahead.

The worker asks and the shim answers.  Each message is a memory file passed over the socket, so the shim never waits for
the worker, however long a message is.

    "round"  a `Round`, and the memory of each of its PIDs
    "left"   a `Left`
    "done"   the same; all runs but those in `unread` are in the store

A `Refusal` ends the rounds, and so does hanging up.  A running job keeps its shim, so these messages only gain fields.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator
from typing import Any, Literal

import msgspec

from omcore.host.linux import syscalls
from omcore.protocol import frames, records

STORE = "ahead.img"
ROUNDS_SOCKET = "ahead.sock"
"""Where the shim listens: among the images, because a user's worker may not enter the pod's directory."""
MEMORY_SOCKET = "memory.sock"
"""Where the workers of a streamed move listen: one for the pages of CRIU's dump, the other to hand them to a shim."""
MOST_PROCESSES = 64
_RUN = struct.Struct("<4Q")

Run = tuple[int, int, int, int]
"""PID, address, length, and offset in the store."""


class Question(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the worker asks."""

    op: Literal["round", "left", "done"]
    unread: bytes | None = None  # packed runs


class Round(msgspec.Struct, frozen=True):
    """What to copy next."""

    runs: bytes  # packed
    pids: list[int]


class Left(msgspec.Struct, frozen=True):
    """The bytes that another round would copy, and those that can be copied at all."""

    left: int
    all: int


class Refusal(msgspec.Struct, frozen=True):
    """Why the job's memory cannot be copied ahead."""

    no: str


class MemoryFile(msgspec.Struct, frozen=True):
    """Comes with the memory file of a streamed move: the names and sizes of the images in it, in their order."""

    sizes: list[tuple[str, int]]


records.prepare(Question)
records.prepare(MemoryFile)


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


def tell(line: int, message: msgspec.Struct, files: Iterable[int] = ()) -> None:
    """Send a message with descriptors; raises OSError."""
    with open(os.memfd_create("omview-ahead"), "wb") as file:
        file.write(records.pack(message))
        file.flush()
        syscalls.send_fds(line, [file.fileno(), *files])


def hear(line: int) -> tuple[dict[str, Any], list[int]]:
    """Receive the fields of a message and its descriptors, which the caller closes; raises OSError or ValueError."""
    files = syscalls.receive_fds(line, 1 + MOST_PROCESSES)
    if not files:
        raise ConnectionResetError("the other end has hung up")
    with open(files[0], "rb") as file:
        file.seek(0)
        return frames.unpack(file.read()), files[1:]
