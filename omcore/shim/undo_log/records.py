"""The format of an undo log on the disk.  Every release reads it, so a new field of a record comes last.

A log is a directory with one *segment* for each checkpoint, and one more for each move.  A segment is a directory that
has the file `RECORDS`, and the old versions of files.  Those of another file system are in a directory of the same name
there, since a hard link cannot leave it.  Either directory is a *store*.
"""

from __future__ import annotations

import os
import stat
import struct

import msgspec

from omcore.protocol import frames

PREFIX = ".omview-undo"
RECORDS = "records"
PROGRESS = "undone"
"""Says how far a restart has undone the log.  It is deleted before the job runs again."""
ABSENT = -1  # as a size

Segment = tuple[int, int, int]
"""The generation and number of a checkpoint, and the count of moves since."""

# What the job is about to do.  `size`, `mtime` and `mode` are those before it.
MADE = "made"
REMOVED = "removed"  # `other`: the old file in the store, or the target of a symbolic link
RENAMED = "renamed"  # `other`: the new name
SWAPPED = "swapped"  # `other`: the second name; `size`: the inode of the first
GROWN = "grown"
WRITTEN = "written"  # `other`: its copy in the store
MODE = "mode"
UNPROTECTED = "unprotected"  # written or removed without a copy; `other`: why
CHANGES = (MADE, REMOVED, RENAMED, SWAPPED, GROWN, WRITTEN, MODE, UNPROTECTED)
FAILED = "failed"  # `size`: the index of a record whose call has changed nothing
# Who writes a file.
RESTS = "rests"  # the job has closed it with this size, and will record its next change
STIRS = "stirs"  # that next change, or that the job has the file open as a segment begins; `size`: of a log
PAUSES = "pauses"  # the job has stopped with a log of this size open, and the segment ends unless it `STAYS`
QUICK = "quick"  # for the rest of the segment, the beat is quick while the job has this file open
SHARED = "shared"  # another program has written to it
# Whether the log is complete.
BEGINS = "begins"  # `other`: the segment before
LEAVES = "leaves"  # the job is frozen for a move, and another segment follows unless it `STAYS`
STAYS = "stays"
LAGS = "lags"  # the records of new names below this directory, which the job has made, reach the disk late
CAUGHT_UP = "caught up"  # ends all such lags
GAP = "gap"  # `other`: why changes may be missing

_LENGTH = struct.Struct("<I")
_TYPES = (str, str, str, str, int, int, int)


class Record(msgspec.Struct, eq=False):
    """One entry of a segment.  `store` lies on the file system of `path`, so whoever finds it has the same disk."""

    kind: str
    path: str = ""
    other: str = ""
    store: str = ""
    size: int = ABSENT
    mtime: int = 0
    mode: int = 0

    @property
    def paths(self) -> tuple[str, ...]:
        """The names that the record is about."""
        return (self.path, self.other) if self.kind in (RENAMED, SWAPPED) else (self.path,)

    def encode(self) -> bytes:
        """Return the record as it is stored."""
        data = frames.pack([self.kind, self.path, self.other, self.store, self.size, self.mtime, self.mode])
        return _LENGTH.pack(len(data)) + data


def name_of(segment: Segment) -> str:
    """Return the name of a segment's directory."""
    return "-".join(map(str, segment))


def segments_in(directory: str) -> list[Segment]:
    """Return the segments of a log, oldest first; raises OSError."""
    names = (name.split("-") for name in os.listdir(directory))
    numbers = (list(map(int, name)) for name in names if len(name) == 3 and all(map(str.isdecimal, name)))
    return sorted((generation, number, moves) for generation, number, moves in numbers)


def read(directory: str, segment: Segment) -> list[Record]:
    """Return the records of a segment; the last one is a `GAP` if some are lost.  Raises OSError.

    A segment that could take no more records is made read-only, which needs no room on the disk.
    """
    try:
        with open(f"{directory}/{name_of(segment)}/{RECORDS}", "rb") as file:
            data, is_cut_short = file.read(), not os.fstat(file.fileno()).st_mode & stat.S_IWUSR
    except FileNotFoundError:
        return [Record(GAP, other="a part of its log is missing")]
    found, at = [], 0
    try:
        while at < len(data):
            start = at + _LENGTH.size
            at = start + _LENGTH.unpack_from(data, at)[0]
            fields = frames.unpack(data[start:at])[: len(_TYPES)]
            if tuple(map(type, fields)) != _TYPES:
                raise frames.FrameError("not a record")
            found.append(Record(*fields))
    except struct.error, frames.FrameError, TypeError, KeyError:
        return [*found, Record(GAP, other="its log is damaged")]
    return [*found, Record(GAP, other="its log could not be written")] if is_cut_short else found


def remove(directory: str, segment: Segment) -> None:
    """Delete a segment with all of its stores that are here; raises OSError."""
    own = f"{directory}/{name_of(segment)}"
    ending = f"{os.path.basename(directory).removeprefix(PREFIX + '-')}/{name_of(segment)}"
    others = {record.store for record in read(directory, segment) if record.store.endswith(ending)} - {own}
    for store in others:
        _remove_store(store)
        remove_if_empty(os.path.dirname(store))
    _remove_store(own)


def remove_if_empty(directory: str) -> None:
    """Delete a log's directory, and the one that holds all logs, if nothing is left there."""
    try:
        os.rmdir(directory)
        if os.path.basename(parent := os.path.dirname(directory)) == PREFIX:
            os.rmdir(parent)
    except OSError:
        return


def _remove_store(store: str) -> None:
    try:
        fd = os.open(store, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except FileNotFoundError:
        return
    try:
        for name in sorted(os.listdir(fd), key=RECORDS.__ne__):  # first, so that what is left counts as a gap
            os.unlink(name, dir_fd=fd)
    finally:
        os.close(fd)
    os.rmdir(store)


def sync(path: str) -> None:
    """Write a file or directory to its disk; raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
