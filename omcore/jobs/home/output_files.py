"""Reads the files that a job was given for its output: at its home, with its owner's rights, a chunk at a time."""

from __future__ import annotations

import asyncio
import os
import stat
from typing import TYPE_CHECKING

import msgspec

from omcore.common.text import clean
from omcore.errors import OmError
from omcore.protocol.codec import CHUNK
from omcore.types import JobOutput, OutputFiles, replace

if TYPE_CHECKING:
    from omcore.users.run_as import UserRunner

WITHIN_S = 3.0
NOTHING = JobOutput(((0, b""), (0, b""), (0, b"")))
_overdue: dict[int, asyncio.Task[Piece]] = {}
"""By uid.  A file server that hangs must not take a further thread for each question."""


class Question(msgspec.Struct, frozen=True):
    """Asks for the chunk at an offset, but no further back than `last_bytes` before the end (0: no limit)."""

    path: str
    offset: int
    last_bytes: int


class Piece(msgspec.Struct, frozen=True):
    """A chunk of a file."""

    offset: int
    data: bytes
    more: bool


def files_of(cwd: str, out: str, err: str = "") -> OutputFiles | None:
    """Return the absolute paths, with "" for what is no file or the same file; None if neither is a file."""
    out, err = (path if name and _is_file(path := os.path.join(cwd, name)) else "" for name in (out, err))
    return OutputFiles(out, "" if os.path.normpath(err) == os.path.normpath(out) else err) if out or err else None


def _is_file(path: str) -> bool:
    """Return False for names such as /dev/stdout, which mean something else to each process."""
    path = "/" + os.path.normpath(path).lstrip("/")
    return path.startswith("/dev/shm/") or not path.startswith(("/dev/", "/proc/"))


def read(asked: Question) -> Piece:
    """Read a regular file; blocks, and raises `OmError` or `OSError`.  The job may have put anything in its place."""
    found = os.open(asked.path, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        if not stat.S_ISREG(os.fstat(found).st_mode):
            raise OmError("It is not a regular file")
        fd = os.open(f"/proc/self/fd/{found}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    finally:
        os.close(found)
    try:
        size = os.fstat(fd).st_size
        offset = asked.offset if 0 <= asked.offset <= size else 0  # a further run has emptied it
        offset = max(offset, size - asked.last_bytes) if asked.last_bytes > 0 else offset
        data = os.pread(fd, min(CHUNK, size - offset), offset)
        return Piece(offset, data, bool(data) and offset + len(data) < size)
    finally:
        os.close(fd)


async def with_files(
    kept: JobOutput, files: OutputFiles | None, owner: UserRunner, offsets: tuple[int, int, int], last_bytes: int
) -> JobOutput:
    """Return `kept` with the next chunk of each file in the place of its stream."""
    if files is None:
        return kept
    streams, more, unread = list(kept.streams), kept.more, ""
    for stream, path in enumerate((files.out, files.err)):
        if not path:
            continue
        try:
            piece = await _in_time(owner, Question(path, offsets[stream], last_bytes))
        except (OmError, OSError) as error:
            why = error.text if isinstance(error, OmError) else error.strerror or ""
            unread = f"{clean(path, 300)} cannot be read: {clean(why, 200).rstrip('.')}."
            piece = Piece(offsets[stream], b"", False)
        streams[stream], more = (piece.offset, piece.data), more or piece.more
    file = clean(files.out or files.err, 300)
    return replace(kept, streams=(streams[0], streams[1], streams[2]), more=more, file=file, unread=unread)


async def _in_time(owner: UserRunner, asked: Question) -> Piece:
    uid = owner.account.uid if owner.account else -1
    if uid not in _overdue or _overdue[uid].done():
        reading = asyncio.create_task(owner.do(read, asked))
        reading.add_done_callback(lambda task: task.cancelled() or task.exception())
        if (await asyncio.wait({reading}, timeout=WITHIN_S))[0]:
            return reading.result()
        _overdue[uid] = reading
    raise OmError("A disk is not responding")
