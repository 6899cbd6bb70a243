"""What a checkpoint records of a job's files.  Every release reads these lists, so a new field has a default."""

from __future__ import annotations

import errno
import functools
import hashlib
import os
import time
from collections.abc import Iterator, Sequence
from io import FileIO
from itertools import groupby
from pathlib import Path
from typing import Literal

import msgspec

from omcore.capture.temp_files.file_state import extents_of
from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.pods.control.pod import UndoLog
from omcore.protocol.codec import pack
from omcore.types import replace

LIST = "saved-files.img"
TAIL_BYTES = 65536
SUMMARY_BYTES = 100_000
_MOST_TEMPORARY = 100  # in a summary
_STEP = 1 << 20
_BLOCK = 4096
_ZEROS = bytes(_BLOCK)
_SHORTER = "a file became shorter while it was copied"
_LEASES_S = 0.05  # one list of leases serves all files that are opened within this time

Use = Literal["reads", "appends", "writes", "absent"]


class Stamp(msgspec.Struct, frozen=True, array_like=True):
    """The inode metadata of a file or directory at a checkpoint; 0 means unknown."""

    mode: int  # with its type
    mtime_ns: int
    ctime_ns: int = 0
    inode: int = 0
    born_ns: int = 0  # creation time, to detect a reused inode number; 0 for a file with several hard links
    uid: int = -1
    gid: int = -1


class Saved(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of one file at a checkpoint."""

    path: str
    use: Use
    size: int = 0
    mode: int = 0
    content: int | None = None  # the number of its copy among the images; None if it was not copied
    tail: bytes = b""  # a digest of its last bytes
    common: bool = False  # programs outside the job write to it, too
    stamp: Stamp | None = None
    digest: bytes = b""  # of its whole content
    spare: int | None = None  # like `content`, but needed only if the file is gone or has changed
    sparse: bool = False  # it has holes, which an archive fills with zeros

    @property
    def copied(self) -> bool:
        """Whether its content is among the images."""
        return self.content is not None or self.spare is not None


class Lock(msgspec.Struct, frozen=True, array_like=True):
    """A lock that the job holds on a file."""

    path: str
    by_flock: bool  # else it is a record lock
    exclusive: bool
    start: int
    length: int  # 0: up to the end
    served: bool = False  # home's file server held it, and keeps it for as long as the old copy may be alive


class Numbers(msgspec.Struct, frozen=True, array_like=True):
    """The numbers by which a program recognises a file."""

    device: int
    inode: int
    is_directory: bool


class Node(msgspec.Struct, frozen=True, omit_defaults=True):
    """A directory, named pipe or symbolic link at a checkpoint."""

    stamp: Stamp
    held: bool = False  # the job works in it, or has it open
    identity: str = ""  # of a directory: see `omcore.files.volumes`
    partial: bool = False  # it has entries of which nothing is recorded
    target: str = ""
    servers: tuple[str, ...] = ()  # the addresses of a directory's NFS server


class SavedFiles(msgspec.Struct, frozen=True):
    """The list of a job's files at a checkpoint, stored in the image `LIST`."""

    files: tuple[Saved, ...]  # that it writes
    directories: dict[str, int]  # modes of those in which the job works, if a reboot may delete them
    mounts: frozenset[str] = frozenset()  # on which it works or writes
    inputs: tuple[Saved, ...] | None = None  # that it only reads; None: not listed, in an older file
    nodes: dict[str, Node] = {}  # what it holds, and the directories above all that is listed here
    closed: tuple[Saved, ...] = ()  # in directories that it has made
    logs: tuple[Saved, ...] = ()  # closed ones nearby that have changed since it began: see `nearby.py`
    searched: tuple[str, ...] = ()  # the directories that count as nearby
    sizes: dict[str, int | None] = {}  # of the files there; in an older file also None, unknown, and -1, missing
    sockets: tuple[str, ...] = ()  # paths to which the restore binds
    names: dict[str, Stamp | None] = {}  # in and below `searched`; None: there was no time to look at it
    all_names: bool = False  # no bound has cut that list short
    siblings: tuple[Saved, ...] = ()  # like `logs`; only an older file has any
    began_ns: int = 1 << 62  # the job's start
    locks: tuple[Lock, ...] = ()
    compared: dict[str, Numbers] = {}  # see `omcore.preflight.file_numbers.compared_numbers`
    undo_log: UndoLog | None = None
    temporary: frozenset[str] | None = None  # what it has made in its node's /tmp and the like; None: an older file

    @property
    def opened(self) -> tuple[Saved, ...]:
        """All listed files that the job was reading or writing."""
        return (*self.files, *(self.inputs or ()))


def summary(saved: SavedFiles) -> bytes:
    """Serialize a checkpoint's file list, shortened to fit a message; b"" if it cannot be made to fit."""
    saved = replace(saved, searched=(), sizes={}, names={}, all_names=False, siblings=())
    saved = replace(saved, temporary=saved.temporary and frozenset(sorted(saved.temporary)[:_MOST_TEMPORARY]))
    most = max(len(saved.files), len(saved.inputs or ()), len(saved.nodes), len(saved.closed), len(saved.logs))
    most = max(most, len(saved.sockets), len(saved.locks), len(saved.compared))
    while len(packed := pack(saved)) > SUMMARY_BYTES:
        if not (most := most * 3 // 4):
            return b""
        cut = {os.path.dirname(file.path) for file in saved.closed[most:]}
        nodes = {path: replace(node, partial=node.partial or path in cut) for path, node in saved.nodes.items()}
        needed = sorted(nodes.items(), key=lambda item: (not item[1].held, item[0].count("/")))[:most]
        inputs, closed = (saved.inputs or ())[:most], saved.closed[:most]
        saved = replace(saved, files=saved.files[:most], inputs=inputs, nodes=dict(needed), closed=closed)
        saved = replace(saved, logs=saved.logs[:most], sockets=saved.sockets[:most], locks=saved.locks[:most])
        saved = replace(saved, compared=dict(list(saved.compared.items())[:most]))
    return packed


def path_of(directory: int) -> Path:
    """Return the /proc/self/fd path of an open directory, which may not be reachable by any other path."""
    return Path(f"/proc/self/fd/{directory}")


def content_of(images: Path, number: int) -> Path:
    """Return the path of a file's copy among the images."""
    return images / f"saved-file-{number}.img"


@functools.lru_cache(maxsize=1)
def _leased(_period: float) -> set[str]:
    return procfs.leased()


def check_not_leased(path: str) -> None:
    """Raise OSError if opening the file would send a program SIGIO, which ends most programs."""
    info = os.stat(path)
    if procfs.lock_name(info.st_dev, info.st_ino) in _leased(time.monotonic() // _LEASES_S):
        raise BlockingIOError(errno.EAGAIN, "a program has a lease on the file", path)


def open_unnoticed(path: str) -> FileIO:
    """Open a file for reading, break no lease, and leave its access time alone if it is ours; raises OSError."""
    check_not_leased(path)
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    try:
        return FileIO(os.open(path, flags | os.O_NOATIME))
    except PermissionError:
        return FileIO(os.open(path, flags))


def tail_of(fd: int, size: int, length: int = TAIL_BYTES) -> bytes:
    """Return a digest of a file's bytes just before offset `size`, to tell a grown log from a rotated one."""
    return hashlib.sha256(os.pread(fd, min(size, length), max(0, size - length))).digest()


def digest_of(fd: int, size: int) -> bytes:
    """Return a digest of the first `size` bytes."""
    digest, at = hashlib.sha256(), 0
    while at < size and (data := os.pread(fd, min(_STEP, size - at), at)):
        digest.update(data)
        at += len(data)
    return digest.digest()[:16]


def is_sparse(info: os.stat_result) -> bool:
    """Return whether a file takes less room than its size."""
    return info.st_blocks * 512 < info.st_size


def copy(source: int, to: int, start: int, end: int, sparse: bool = False) -> None:
    """Append a byte range of `source` to `to`, from its offset on, and keep the holes; raises OSError.

    With `sparse`, blocks of zeros become holes too.
    """
    shift = os.lseek(to, 0, os.SEEK_CUR) - start
    for at, until in _data(source, start, end):
        for first, last in _without_zeros(source, at, until) if sparse else [(at, until)]:
            os.lseek(to, first + shift, os.SEEK_SET)
            while first < last:
                if not (count := os.sendfile(to, source, first, last - first)):
                    raise OSError(errno.EIO, _SHORTER)
                first += count
    if start < end and os.fstat(source).st_size < end:
        raise OSError(errno.EIO, _SHORTER)
    if os.lseek(to, max(start, end) + shift, os.SEEK_SET) > os.fstat(to).st_size:
        os.ftruncate(to, max(start, end) + shift)


def _data(fd: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    for at, length in extents_of(fd, end) if is_sparse(os.fstat(fd)) else [(0, end)]:
        if at + length > start:
            yield max(at, start), at + length


def _without_zeros(fd: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    for at in range(start, end, _STEP):
        data = os.pread(fd, min(_STEP, end - at), at)
        blocks = [(_ZEROS.startswith(data[one : one + _BLOCK]), one) for one in range(0, len(data), _BLOCK)]
        for empty, run in groupby(blocks, lambda block: block[0]):
            offsets = [offset for _, offset in run]
            if not empty:
                yield at + offsets[0], at + min(offsets[-1] + _BLOCK, len(data))


def some(paths: Sequence[str]) -> str:
    """Format the first few of these file names for a message."""
    names = ", ".join(clean(Path(path).name, 40) for path in paths[:4])
    return f"{names} and {len(paths) - 4} more" if paths[4:] else names


def listed(paths: Sequence[str], directory: str = "") -> str:
    """Name a few paths relative to a directory.  Without one, the first is named in full and gives the directory."""
    names = [clean(os.path.relpath(path, directory or os.path.dirname(paths[0])), 100) for path in paths[:4]]
    if not directory:
        names[0] = clean(paths[0], 200)
    return ", ".join(names) + (f" and {len(paths) - 4} more" if paths[4:] else "")


def above(path: str) -> list[str]:
    """Return the directories above a path, the nearest first, without the root."""
    return [str(parent) for parent in Path(path).parents][:-1]
