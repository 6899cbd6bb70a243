"""Lists, in a job's images, the network paths that its next node must revalidate."""

from __future__ import annotations

import errno
import os

import msgspec

from omcore.capture import criu_images, stored
from omcore.capture.nfs import used
from omcore.capture.nfs.network_mounts import NetworkMounts, refresh
from omcore.capture.stored import Row
from omcore.protocol import records
from omcore.protocol.frames import pack, unpack

FILE = "network-paths.img"
MOST_PATHS = 20_000
_ONE_NUMBERING = ("nfs", "ceph", "lustre", "gpfs", "gfs2", "ocfs2")
"""File systems on which all clients see the same inode number for a file."""


class NumberedFile(Row):
    """A file that the job has open or mapped.  The numbers are text."""

    name: bytes
    inode: str
    inode_of_directory: str


class SavedPaths(msgspec.Struct):
    """The content of `FILE`."""

    held: list[bytes]
    used: list[bytes]
    changed: list[bytes]
    inodes: list[NumberedFile]


records.prepare(SavedPaths)


def save(images: int, pids: list[int], changed: list[str], same_files: bool = True) -> int:
    """Write the network paths that the next node must revalidate, and return the file's size; raises OSError.

    `same_files` is False for a checkpoint, whose restart may put files back as new ones.
    """
    if not (mounts := NetworkMounts()):
        return 0
    held = used.held(pids, mounts)
    numbered = [path for path in held if same_files and mounts.kind_at(path) in _ONE_NUMBERING]
    saved = SavedPaths(
        held=list(map(os.fsencode, held)),
        used=list(map(os.fsencode, used.by_processes(pids, mounts))),
        changed=list(map(os.fsencode, changed)),
        inodes=[NumberedFile(os.fsencode(path), str(held[path]), _inode(os.path.dirname(path))) for path in numbered],
    )
    if not (saved.held or saved.used or saved.changed):
        return 0
    criu_images.write(images, FILE, data := pack(records.plain(saved)))
    return len(data)


def forget_inodes(images: int) -> None:
    """Drop the saved inode numbers, so that the job may resume with files that were recreated; raises OSError."""
    if os.access(FILE, os.F_OK, dir_fd=images):
        criu_images.write(images, FILE, pack(unpack(criu_images.read(images, FILE)) | {"inodes": []}))


def load(images: int, same_files: bool = True) -> tuple[list[str], list[str]]:
    """Ask the server about the listed paths; return those that have changed, and those that the job uses.

    Raises OSError if a path now leads to another file than the job has open; or ValueError.
    """
    try:
        saved = stored.typed(unpack(criu_images.read(images, FILE)), SavedPaths, FILE)
    except FileNotFoundError:
        return [], []
    mounts = NetworkMounts()
    lists = saved.held, saved.used, saved.changed
    held, in_use, changed = (list(map(os.fsdecode, names[:MOST_PATHS])) for names in lists)
    refresh(path for path in (*held, *in_use, *changed) if mounts.kind_at(path))
    for file in saved.inodes[:MOST_PATHS] if same_files else ():
        # In another directory it is a namesake on another server, which preflight has compared.
        path = os.fsdecode(file.name)
        shared = mounts.kind_at(path) and _inode(os.path.dirname(path)) == file.inode_of_directory
        if shared and _inode(path) not in ("", file.inode):
            raise OSError(errno.ESTALE, "another file has taken the name of one that it has open:", path)
    return changed, in_use


def _inode(path: str) -> str:
    try:
        return str(os.stat(path).st_ino)
    except OSError:
        return ""
