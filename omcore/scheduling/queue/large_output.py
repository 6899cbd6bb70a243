"""Keeps the large output of ended tasks and jobs as files beside the queue's database.

`output/ENTRY/NUMBER/JOB.STREAM` is a second name for the log that the job's home has written, so nothing is copied.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import shutil
from collections.abc import Container
from pathlib import Path

from omcore.common.file_server import bounded
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.stream_files import LEAST_KEPT, LogFile
from omcore.keys.private_files import sync_path
from omcore.protocol.codec import CHUNK
from omcore.protocol.frames import STREAMS
from omcore.scheduling.queue.store import Chunk
from omcore.types import JobId

FOLDER = "output"


def place_of(state: Path, entry: JobId, number: int = 0) -> Path:
    """Return the directory for the output of a list's task, or of a single job."""
    return state / FOLDER / entry / str(number)


async def keep(home: HomeJob, place: Path, tail_bytes: int = 0) -> list[Chunk]:
    """Put an ended job's large streams in place of an earlier run's.  Raises OSError.

    Return the other streams, and the last `tail_bytes` of the large ones.
    """
    logs = home.terminal.logs
    large = {name: log for name, log in logs.items() if log.head or log.kept_bytes > LEAST_KEPT}
    await asyncio.to_thread(_link, large, place, home.id)
    return [
        (stream, offset, log.read(offset, CHUNK))
        for stream, (name, log) in enumerate(logs.items())
        for most_bytes in [tail_bytes if name in large else LEAST_KEPT]
        for offset in range(max(log.floor, log.end - most_bytes), log.end, CHUNK)
    ]


def _link(logs: dict[str, LogFile], place: Path, job: JobId) -> None:
    shutil.rmtree(place, ignore_errors=True)
    if not logs:
        return
    for directory in (place.parent.parent, place.parent, place):
        directory.mkdir(mode=0o700, exist_ok=True)
    for name, log in logs.items():
        target = place / f"{job}.{name}"
        try:
            os.link(log.file.path, target)
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.EOPNOTSUPP, errno.EXDEV):
                raise
            _copy(log, target)
        sync_path(target)
    for directory in (place, *place.parents[:3]):
        sync_path(directory)


def _copy(log: LogFile, target: Path) -> None:
    """Copy a log on a file system without hard links, and leave its gap a hole."""
    with log.file.path.open("rb") as source, open(os.open(target, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as copy:
        copy.write(source.read(log.head))
        source.seek(copy.seek(log.floor))
        shutil.copyfileobj(source, copy)


def read(place: Path, job: JobId, stream: int, offset: int, last_bytes: int = 0) -> tuple[int, bytes, bool] | None:
    """Return a stream's next piece, with its offset and whether more follows; None if it has no file.

    With `last_bytes`, skip what is further from the end.  Raises OSError.
    """
    path = place / f"{job}.{STREAMS[stream]}"
    if not bounded(path.exists)():
        return None
    with contextlib.closing(LogFile(path, 0)) as log:
        start = log.kept_from(offset, last_bytes)
        data = log.read(start, CHUNK)
        return start, data, start + len(data) < log.end


def sweep(state: Path, known: Container[str]) -> None:
    """Delete the files of the lists and jobs that are not `known` any more.  Blocking."""
    for path in (state / FOLDER).glob("*"):
        if path.name not in known:
            shutil.rmtree(path, ignore_errors=True)
