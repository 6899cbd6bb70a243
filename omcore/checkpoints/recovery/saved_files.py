"""What a checkpoint records of a job's files.  Every release reads these lists, so a new field has a default."""

from __future__ import annotations

import errno
import functools
import hashlib
import os
import time
from io import FileIO
from pathlib import Path
from typing import Literal

import msgspec

from omcore.cluster.protocol.codec import pack
from omcore.host.linux import procfs
from omcore.types import replace

LIST = "saved-files.img"
TAIL_BYTES = 65536
SUMMARY_BYTES = 100_000
_STEP = 1 << 20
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


class Node(msgspec.Struct, frozen=True, omit_defaults=True):
    """A directory, named pipe or symbolic link at a checkpoint."""

    stamp: Stamp
    held: bool = False  # the job works in it, or has it open
    identity: str = ""  # of a directory: see `omcore.moves.files.volumes`
    partial: bool = False  # it has entries of which nothing is recorded
    target: str = ""
    servers: tuple[str, ...] = ()  # the addresses of a directory's NFS server


class SavedFiles(msgspec.Struct, frozen=True):
    """The list of a job's files at a checkpoint, stored in the image `LIST`."""

    files: tuple[Saved, ...]  # that it writes
    directories: dict[str, int]  # modes of those in which the job works, if a reboot may delete them
    mounts: frozenset[str] = frozenset()  # on which it works or writes
    inputs: tuple[Saved, ...] | None = None  # that it only reads; None: an older omview did not record them
    nodes: dict[str, Node] = {}  # what it holds, and the directories above all that is listed here
    closed: tuple[Saved, ...] = ()  # in directories that it has made
    logs: tuple[Saved, ...] = ()  # closed ones that it has probably written: see `closed_logs.py`
    searched: tuple[str, ...] = ()  # these three: see `Candidates`; they are of use only with the images
    sizes: dict[str, int | None] = {}
    programs: tuple[str, ...] = ()
    sockets: tuple[str, ...] = ()  # paths to which the restore binds

    @property
    def opened(self) -> tuple[Saved, ...]:
        """All listed files that the job was reading or writing."""
        return (*self.files, *(self.inputs or ()))


def summary(saved: SavedFiles) -> bytes:
    """Serialize a checkpoint's file list, shortened to fit a message; b"" if it cannot be made to fit."""
    saved = replace(saved, searched=(), sizes={}, programs=())
    most = max(len(saved.files), len(saved.inputs or ()), len(saved.nodes), len(saved.closed), len(saved.logs))
    most = max(most, len(saved.sockets))
    while len(packed := pack(saved)) > SUMMARY_BYTES:
        if not (most := most * 3 // 4):
            return b""
        cut = {os.path.dirname(file.path) for file in saved.closed[most:]}
        nodes = {path: replace(node, partial=node.partial or path in cut) for path, node in saved.nodes.items()}
        needed = sorted(nodes.items(), key=lambda item: (not item[1].held, item[0].count("/")))[:most]
        inputs, closed = (saved.inputs or ())[:most], saved.closed[:most]
        saved = replace(saved, files=saved.files[:most], inputs=inputs, nodes=dict(needed), closed=closed)
        saved = replace(saved, logs=saved.logs[:most], sockets=saved.sockets[:most])
    return packed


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


def copy(source: int, to: int, start: int, end: int) -> None:
    """Copy a byte range of `source` to the current offset of `to`; raises OSError."""
    while start < end:
        if not (count := os.sendfile(to, source, start, end - start)):
            raise OSError(errno.EIO, "a file became shorter while it was copied")
        start += count


def above(path: str) -> list[str]:
    """Return the directories above a path, the nearest first, without the root."""
    return [str(parent) for parent in Path(path).parents][:-1]
