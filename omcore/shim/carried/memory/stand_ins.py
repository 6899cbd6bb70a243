"""After a rootless dump, fills in the images of the empty memfds that CRIU got in place of files (`lookups.py`)."""

from __future__ import annotations

import os

from omcore.linux import procfs
from omcore.shim import images as podimages
from omcore.shim.carried.memory import contents, nameless, page_images

TYPE_CHECKING = False
if TYPE_CHECKING:
    from omcore.shim.carried.memory.lookups import Lookups

_SIZE, _SHMID, _INODE_ID = 4, 5, 7  # fields of memfd_inode_entry in CRIU's images/memfd.proto
_MEMFD, _ITS_INODE = 20, 5  # of file_entry, and of the memfd_file_entry in it
_SHMID_BITS = 0xFFFFFFFF
_NO_PLAIN_PAGES = {"io", "pf", "mm"}


def fill(images: int, mappings: dict[int, list[procfs.Mapping]], lookups: Lookups | None, frozen: bool) -> None:
    """Complete the images; raises OSError, or ValueError if CRIU may have saved a nameless file wrongly."""
    files = nameless.find(mappings)
    if not files:
        return
    with open(os.memfd_create("probe"), "rb") as probe:
        memory = nameless.device_of(os.fstat(probe.fileno()))
    for key, file in files.items():
        if not (lookups and key in lookups.answered) and not _needs_no_help(file, memory):
            raise Unanswered(f"CRIU could not be shown the file of its mapping of {file.path}")
    empty = [(files[key], inode & _SHMID_BITS) for key, inode in (lookups.empty if lookups else {}).items()]
    if not empty:
        return
    in_memory = {memory, *(_spelled(mount.device) for mount in procfs.mounts() if mount.kind in ("tmpfs", "devtmpfs"))}
    inodes = {entry[_SHMID]: entry for entry in map(dict, podimages.messages(images, "memfd.img"))}
    same: dict[int | bytes, int | bytes] = {}
    for file, shmid in empty:
        if file.device == memory and not file.system_v and file.inode & _SHMID_BITS in inodes:
            # CRIU has found a descriptor on its way through a socket.
            same[inodes[shmid][_INODE_ID]] = inodes[file.inode & _SHMID_BITS][_INODE_ID]
            continue
        if any(_NO_PLAIN_PAGES.intersection(mapping.flags.split()) for _, mapping in file.mappings):
            raise ValueError(f"{file.path} is the memory of a device")
        writer = page_images.Writer(images, shmid)
        try:
            reading = contents.Reading(file.device in in_memory, writer.write)
            reading.read(file, frozen)
        finally:
            writer.close()
        inodes[shmid][_SIZE] = reading.size
    page_images.write_messages(images, "memfd.img", [list(entry.items()) for entry in inodes.values()])
    if same:
        podimages.rewrite(images, "files.img", lambda field, entry: _joined(entry, same) if field == _MEMFD else entry)


class Unanswered(ValueError):
    """The job mapped a nameless file just before the dump, or no trap can be set on this machine."""


def _needs_no_help(file: nameless.NamelessFile, memory: str) -> bool:
    """Whether CRIU alone is right: it takes such a file for anonymous memory, and reads it from one mapping."""
    shapes = {(mapping.shared, mapping.offset, mapping.size) for _, mapping in file.mappings}
    whole = len(shapes) == 1 and next(iter(shapes))[:2] == (True, 0)
    return whole and file.device == memory and not file.handle


def _joined(entry: int | bytes, same: dict[int | bytes, int | bytes]) -> bytes:
    found = podimages.fields(entry)
    return podimages.message((field, same.get(one, one) if field == _ITS_INODE else one) for field, one in found)


def _spelled(device: str) -> str:
    """A device of mountinfo as /proc/PID/maps spells it."""
    return ":".join(f"{int(part):02x}" for part in device.split(":"))
