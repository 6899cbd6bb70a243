"""Writes one segment of an undo log, and keeps the old versions of files.  All methods may raise OSError."""

from __future__ import annotations

import errno
import fcntl
import functools
import os
import stat

from omcore.capture.nfs.network_mounts import mount_at
from omcore.capture.temp_files.file_state import extents_of
from omcore.common.writing import write_all
from omcore.host.linux import procfs, syscalls
from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import PREFIX, Record, Segment

SMALL_BYTES = 1 << 20
"""A file up to this size is copied even when larger ones have used up the room."""
_FICLONE = 0x40049409
_NEW = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
_MOST_CACHED = 4096
_LOCAL = ("ext4", "xfs", "btrfs", "zfs", "tmpfs")
_mounts = functools.lru_cache(maxsize=1)(procfs.parse_mounts)  # each new directory needs them


class TooLarge(OSError):
    """A copy would exceed the room of a segment."""


def tops_of(directory: str) -> list[str]:
    """Return the directories on the way to this one that are on its mount and that we may write to, highest first.

    In the highest, a log is out of the job's sight, and is not moved or deleted with the job's own directories.
    """
    mount = mount_at(directory, _mounts(procfs.read("self", "mountinfo")))
    found, shortest = [], len(mount.point) if mount else 1
    while len(directory) >= shortest and directory != "/":
        found += [directory] if os.access(directory, os.W_OK | os.X_OK) else []
        directory = os.path.dirname(directory)
    return found[::-1]


def _top_of(directory: str) -> str:
    return next(iter(tops_of(directory)), "")


def place_in(top: str, name: str) -> str:
    """Return the directory for the log `name`.  Where others may write too, they could take a name that is fixed."""
    is_private = not os.stat(top).st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    return f"{top}/{PREFIX}/{name}" if is_private else f"{top}/{PREFIX}-{name}"


class SegmentWriter:
    """The segment that is being written.  Its copies take at most `room` bytes."""

    def __init__(self, directory: str, segment: Segment, after: str, room: int) -> None:
        self.directory, self.segment = directory, segment
        self._room = room
        self._own = f"{directory}/{records.name_of(segment)}"
        self._unsynced: list[str] = []  # directories
        self._make(self._own)
        self._fd = os.open(f"{self._own}/{records.RECORDS}", _NEW, 0o600)
        self._owner = os.fstat(self._fd).st_uid  # not ours on the files of a job's home
        self._size = self._count = self._kept = 0
        self._by_directory: dict[str, str] = {}
        self._is_local: dict[str, bool] = {}  # by directory
        self._by_top = {_top_of(directory): self._own, "": self._own}
        self.add(Record(records.BEGINS, other=after))

    def add(self, *new: Record) -> range:
        """Append records, and return their indexes.  They survive a power failure only after `flush`."""
        data = b"".join(record.encode() for record in new)
        write_all(self._fd, data, self._size)
        self._size += len(data)
        self._count += len(new)
        return range(self._count - len(new), self._count)

    def flush(self) -> None:
        """Write the records, and the names of all that they refer to, to the disk."""
        while self._unsynced:
            records.sync(self._unsynced.pop())
        os.fdatasync(self._fd)

    def close(self, is_complete: bool = True) -> None:
        """End the segment."""
        try:
            if not is_complete:
                os.fchmod(self._fd, 0o400)
                os.fsync(self._fd)
        finally:
            os.close(self._fd)

    def store_of(self, path: str) -> str:
        """Return the store for the file system of a path."""
        directory = path.rpartition("/")[0] or "/"
        if directory not in self._by_directory:
            if len(self._by_directory) == _MOST_CACHED:
                self._by_directory.clear()
            if (top := _top_of(directory)) not in self._by_top:
                self._by_top[top] = self._new_store(top)
            self._by_directory[directory] = self._by_top[top]
        return self._by_directory[directory]

    def refresh(self, path: str, with_directory: bool = False) -> None:
        """Have the next look at a path go past the cache of a client, which may not know what another node has done."""
        directory = path.rpartition("/")[0] or "/"
        if directory not in self._is_local:
            if len(self._is_local) == _MOST_CACHED:
                self._is_local.clear()
            mount = mount_at(directory, _mounts(procfs.read("self", "mountinfo")))
            self._is_local[directory] = mount is not None and mount.kind in _LOCAL
        if not self._is_local[directory]:
            for one in (directory, path) if with_directory else (path,):
                syscalls.revalidate(one)

    def _new_store(self, top: str) -> str:
        place = place_in(top, os.path.basename(self.directory).removeprefix(f"{PREFIX}-"))
        if os.path.lexists(place) and os.lstat(place).st_uid not in (self._owner, os.geteuid()):
            return self._own
        try:
            self._make(store := f"{place}/{records.name_of(self.segment)}")
        except OSError:  # not every file system has directories
            return self._own
        return store

    def _make(self, store: str) -> None:
        try:
            os.makedirs(store, 0o700, exist_ok=True)
        except FileNotFoundError:  # an engine has just removed an empty directory on the way
            os.makedirs(store, 0o700, exist_ok=True)
        place = os.path.dirname(store)
        above = os.path.dirname(place)
        self._unsynced += store, place, above
        if os.path.basename(above) == PREFIX:
            self._unsynced.append(os.path.dirname(above))

    def link(self, path: str) -> str:
        """Keep a file that is about to lose its name, and return its path in the store."""
        kept = self._next(path)
        try:
            os.link(path, kept, follow_symlinks=False)
        except OSError:  # the file system has no hard links, or the file is another user's
            return self.copy(path)
        return kept

    def copy(self, path: str) -> str:
        """Keep the content of a file, and return its path in the store; raises `TooLarge`."""
        kept = self._next(path)
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW), "rb", buffering=0) as source:
            to = os.open(kept, _NEW, 0o600)
            try:
                self._fill(source.fileno(), to)
                os.fsync(to)
            except OSError:
                os.unlink(kept)
                raise
            finally:
                os.close(to)
        return kept

    def _next(self, path: str) -> str:
        self._kept += 1
        if (store := self.store_of(path)) not in self._unsynced:
            self._unsynced.append(store)
        return f"{store}/{self._kept}"

    def _fill(self, source: int, to: int) -> None:
        try:
            fcntl.ioctl(to, _FICLONE, source)
        except OSError:  # the file system cannot share blocks
            size = os.fstat(source).st_size
            extents = list(extents_of(source, size))
            if (needed := sum(length for _, length in extents)) > max(self._room, SMALL_BYTES):
                raise TooLarge from None
            self._room -= needed
            for start, length in extents:
                _send(source, to, start, start + length)
            os.ftruncate(to, size)


def _send(source: int, to: int, start: int, end: int) -> None:
    os.lseek(to, start, os.SEEK_SET)
    while start < end:
        if not (count := os.sendfile(to, source, start, end - start)):
            raise OSError(errno.EIO, "it became shorter while it was copied")
        start += count
